"""`datacenter`, and the tables `[remote]` and `[gateway]`."""

import pytest

from discoagent.config import config
from discoagent.config.datacenters import GatewaySettings, RemoteGateways, RemoteSettings
from discoagent.config.settings import DOORS, HttpSettings
from tests.config.loading import load, problems, written

GATEWAY = '[gateway]\nkey_file = "/wan.key"\n'
WEST = '[[gateway.remote]]\nname = "west"\naddresses = ["w:1"]\n'
WHOLE = """
datacenter = "East"
[remote]
stale_after = "5s"
hide_after = "2m"
failover = ["West", "north"]
[gateway]
listen = "[::]:65535"
key_file = "/wan.key"
export = ["web", "api-[0-9]*"]
export_topics = ["room:*"]
[[gateway.remote]]
name = "West"
addresses = ["10.1.0.5:7802", "gw.west.internal:65535"]
key_file = "/west.key"
"""


def test_the_defaults():
    loaded = load()

    assert (loaded.datacenter, loaded.gateway) == (None, None)
    assert loaded.remote == RemoteSettings(4.0, 60.0, ())


def test_a_whole_file_which_the_doors_accept_too(tmp_path):
    file = written(tmp_path, WHOLE)
    west = RemoteGateways("west", ("10.1.0.5:7802", "gw.west.internal:65535"), "/west.key")
    loaded = load(file)

    assert loaded.datacenter == "east"
    assert loaded.remote == RemoteSettings(5.0, 120.0, ("west", "north"))
    assert loaded.gateway == GatewaySettings(
        "/wan.key", "[::]:65535", ("web", "api-[0-9]*"), ("room:*",), (west,)
    )
    written(tmp_path, "[[gateway.remote]]\nwrong = 1", "agent.d/wrong.toml")
    for table, kind in DOORS.items():
        assert config.load_door(table, file, {}, {}).door == kind()


def test_each_source_adds_remotes_or_changes_them(tmp_path):
    file = written(tmp_path, GATEWAY + WEST)
    written(tmp_path, WEST.replace("west", "north"), "agent.d/north.toml")
    environ = {
        "DISCOAGENT_GATEWAY__REMOTE": '[{name = "south", addresses = ["s:1"]}]',
        "DISCOAGENT_REMOTE__FAILOVER": "south,west",
    }
    loaded = load(file, environ, set=("gateway.remote.west.addresses=a:1,b:2",))

    assert loaded.remote.failover == ("south", "west")
    assert [(it.name, it.addresses) for it in loaded.gateway.remote] == [
        ("west", ("a:1", "b:2")),
        ("north", ("w:1",)),
        ("south", ("s:1",)),
    ]


def test_relative_key_files_are_beside_the_configuration(tmp_path):
    file = written(tmp_path, f'[gateway]\nkey_file = "wan.key"\n{WEST}key_file = "west.key"')
    gateway = load(file).gateway

    assert gateway.key_file == str(tmp_path / "wan.key")
    assert gateway.remote[0].key_file == str(tmp_path / "west.key")


@pytest.mark.parametrize(
    ("text", "of_agent", "of_door"),
    [
        ("", None, None),
        ('datacenter = "east"', "east", None),
        ('http.datacenter = "dc1"', "dc1", "dc1"),
        ('http.datacenter = "EU.west"', "EU.west", "EU.west"),
        ('datacenter = "east"\nhttp.datacenter = "old"', "east", "old"),
    ],
)
def test_the_name_of_the_http_door_is_the_default(tmp_path, text, of_agent, of_door):
    file = written(tmp_path, text)
    door = config.load_door("http", file, {}, {}).door

    assert (load(file).datacenter, load(file).warnings) == (of_agent, ())
    assert (door.explicit_datacenter, door.datacenter) == (of_door, of_door or "dc1")


def test_a_program_sets_the_name_of_the_door():
    assert HttpSettings(datacenter="east").explicit_datacenter == "east"


def test_a_wrong_name_of_the_door_does_not_stop_the_agent(tmp_path):
    loaded = load(written(tmp_path, f"http.datacenter = 5\n{GATEWAY}"))

    assert loaded.datacenter is None
    assert "http.datacenter must be a string" in loaded.warnings[0]


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ('datacenter = "eu.west"', ":1: datacenter must be a DNS label"),
        ('remote.stale_after = "2s"', "stale_after must be at least 3s"),
        ('remote.hide_after = "4s"', "hide_after (4 s) must be longer than remote.stale_after"),
        ('remote.failover = "west"', "must be a list of names, not 'west'"),
        ('remote.failover = ["DC1"]', "has dc1, which is this datacenter"),
        ("[remote]\nfailovr = []", "did you mean remote.failover?"),
        ('gateway.listen = "h:1"', "gateway.key_file is required"),
        (f'http.datacenter = "a.b"\n{GATEWAY}', "is no DNS label"),
        (GATEWAY + 'datacenter = "east"', "move it above the first table"),
        (GATEWAY + 'export = ["web"]', "gateway.listen is required"),
        (GATEWAY + 'listen = "h:0"', "port 0 is not within"),
        (GATEWAY + 'listen = "127.0.0.1:7800"', "is in use by the mesh"),
        (GATEWAY + 'listen = "0.0.0.0:7801"', "is in use by the mesh"),
        (GATEWAY + 'export = "web"', "must be a list of patterns"),
        (GATEWAY + 'export = ["web,api"]', "which no service can match"),
        (GATEWAY + 'export_topics = ["room[0-9"]', "a [ is not closed"),
        (GATEWAY + 'export_topics = [""]', "must have patterns of 1 to"),
        (GATEWAY + '[gateway.remote]\nname = "west"', "each below a line [[gateway.remote]]"),
        (GATEWAY + WEST + WEST.replace("west", "WEST"), ":6: gateway.remote has west twice"),
        (GATEWAY + WEST.replace("west", "dc1"), "dc1 has the name of this datacenter"),
        (GATEWAY + WEST.replace('name = "west"', ""), ":3: gateway.remote.name is required"),
        (GATEWAY + WEST.replace('addresses = ["w:1"]', ""), "addresses of west is required"),
        (GATEWAY + WEST.replace('"w:1"', ""), "addresses of west must not be empty"),
        (GATEWAY + WEST.replace('["w:1"]', '"w:1"'), "must be a list of HOST:PORT"),
        (GATEWAY + WEST.replace("w:1", "w:0"), "port 0 is not within"),
        (GATEWAY + WEST.replace('"w:1"', '"w:1",' * 9), "at most 8 addresses"),
        (GATEWAY + WEST + 'keyfile = "k"', "unknown key 'keyfile' (did you mean key_file?)"),
        (GATEWAY + WEST + "export = []", "unknown key 'export'; move it above"),
        (GATEWAY + "".join(WEST.replace("west", f"d{n}") for n in range(256)), "at most 255"),
    ],
    ids=lambda it: it[-40:],
)
def test_what_cannot_work(tmp_path, text, cause):
    (problem,) = problems(written(tmp_path, text))

    assert cause in problem


def test_a_reload_changes_all_but_the_name_and_the_port(tmp_path):
    plain, old = load(), load(written(tmp_path, GATEWAY + 'listen = "h:1"'))
    new = load(written(tmp_path, WHOLE + WEST.replace("west", "dc1")))
    running = config.reloaded(old, new)

    assert config.differences(old, new) == ["datacenter", "gateway", "gateway.listen", "remote"]
    assert (running.datacenter, running.gateway.listen) == (None, "h:1")
    assert (running.remote, running.gateway.export) == (new.remote, new.gateway.export)
    assert [it.name for it in running.gateway.remote] == ["west"]  # it is still dc1 itself
    assert config.reloaded(plain, old).gateway == old.gateway
    assert config.reloaded(old, plain).gateway is None

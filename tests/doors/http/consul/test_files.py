"""A copy of Consul's directory in `services.d`, as Consul's clients see it."""

import json
import os
import re
import shutil
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from discoagent.client import Disco
from discoagent.model.check import Check
from tests.agent.harness import scratch_directory, start_agent
from tests.agent.users import OWNER, STRANGER, as_user, codes
from tests.cli.ctl import ctl
from tests.doors.door import HttpDoor, ask
from tests.doors.unprivileged import DOOR
from tests.processes import CHECK_CONFIG, Running, clean_environment
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

SAMPLES = Path(__file__).with_name("consul.d")

# What Consul 1.7.3 makes of the samples.
SERVICES = {
    "web": {
        "Service": "web",
        "Port": 8080,
        "Tags": ["v2", "rule=Host(`shop`) ${1}", "café"],
        "Meta": {"team-name": "shop"},
    },
    "cart 1": {"Service": "cart", "Port": 80},
    "cart-2": {"Service": "cart", "Address": "127.0.0.2"},
    "Order API": {
        "Service": "Order API",
        "EnableTagOverride": True,
        "Weights": {"Passing": 10, "Warning": 1},
        "Address": "https://orders.test/v1",
        "TaggedAddresses": {"wan": {"Address": "grpc://[2001:db8::1]:80", "Port": 80}},
    },
    "db": {"Service": "db", "Port": 5432, "Meta": {"role": "primary"}},
    "twice": {"Service": "new"},
}
CHECKS = {  # ServiceID, Name, Status, Notes
    "service:web": ("web", "Service 'web' check", "passing", ""),
    "service:Order API:1": ("Order API", "First", "warning", ""),
    "drain": ("Order API", "Drain", "critical", "Fails while\n  orders drain.\n"),
    "service:Order API:3": ("Order API", "Last", "critical", ""),
    "backup": ("db", "Backup", "critical", ""),
    "disk": ("", "disk", "passing", ""),
}


def services_at(port):
    """Return the services with the fields that SERVICES has for them."""
    found = ask(port, "/v1/agent/services").json
    return {key: {name: it[name] for name in SERVICES.get(key, ())} for key, it in found.items()}


def checks_at(port):
    found = ask(port, "/v1/agent/checks").json.items()
    return {key: (it["ServiceID"], it["Name"], it["Status"], it["Notes"]) for key, it in found}


@contextmanager
def host(more=None, settings=None, module="discoagent.doors.http"):
    """Yield an agent with the samples and `more` files, and its door."""
    with scratch_directory() as directory:
        flags = configured(directory, more or {})
        settings = {"http.listen": "", "dns.listen": ""} | (settings or {})
        with (
            start_agent(directory, arguments=flags, settings=settings) as agent,
            HttpDoor(agent.socket, module=module) as door,
        ):
            yield agent, door


def configured(directory, more):
    """Write the files, and return the agent's flags."""
    (directory / "agent.toml").touch()
    (directory / "services.d").mkdir()
    for sample in SAMPLES.iterdir():
        shutil.copyfile(sample, directory / "services.d" / sample.name)
    for name, text in more.items():
        (directory / "services.d" / name).write_text(text)
    return ["--config", str(directory / "agent.toml")]


@pytest.mark.quick
def test_the_samples_mean_what_they_mean_in_consul():
    with host() as (agent, door), Disco(agent.socket, timeout=DEADLINE) as disco:
        assert services_at(door.port) == SERVICES
        assert checks_at(door.port) == CHECKS

        assert door.ask("/v1/agent/check/pass/backup", "PUT").status == 200
        assert [disco.reload()[it] for it in ("services", "checks", "problems")] == [[], [], []]
        assert checks_at(door.port) == CHECKS | {"backup": ("db", "Backup", "passing", "")}


def test_a_command_runs_as_the_agent_and_a_stray_file_stops_nothing():
    more = {
        "job.hcl": 'service { name = "job" check { args = ["id", "-u"] interval = "1s" } }',
        "stray.json": "no JSON",
        "own.toml": "[[service]]\nname = 'own'",
    }
    with host(more) as (agent, _), Disco(agent.socket, timeout=DEADLINE) as disco:
        wait_until(lambda: disco.list("job"))

        assert int(disco.get("job").checks[0]["output"]) == os.geteuid()
        assert disco.get("own").state == "passing"
        assert [Path(it["file"]).name for it in disco.reload()["problems"]] == ["stray.json"]


@pytest.mark.release_only
@pytest.mark.parametrize(
    ("more", "said"), [({}, ""), ({"x.hcl": "\nservice {"}, "x.hcl:2: this {")]
)
def test_check_config(more, said):
    with scratch_directory() as directory:
        argv = [sys.executable, "-m", "discoagent.agent", *configured(directory, more)]
        done = subprocess.run(
            [*argv, *CHECK_CONFIG], capture_output=True, env=clean_environment(), check=False
        )

    assert (done.returncode != 0, said in done.stderr.decode()) == (bool(said), True)


ALIVE = '{"Name": "alive", "TCP": "localhost:80", "Interval": "10s"}'
MISREAD = {  # the text of each file, and the beginning of its warning
    "body.json": (f'{{"Name": "a", "Port": 80, "Check": {ALIVE}}}', ": has `name` at its top"),
    "bare.json": ('{"Name": "b", "Checks": [{"TTL": "1s"}]}', ": has `name` at its top"),
    "both.hcl": ('name = "c" service { name = "kept" }', ": has `name` at its top"),
    "list.json": ('[{"service": {"name": "d"}}]', ": has a list at its top"),
    "ttl.hcl": (
        'service { name = "brief"\n check { ttl = 30 } }',
        ':2: ttl: 30 without a unit means nanoseconds: write "30s"',
    ),
    "interval.json": (
        '{"check": {"name": "e", "tcp": "[::1]:1", "Interval": 10}}',
        ": Interval: 10 ",
    ),
    "timeout.hcl": ('check { name = "f" tcp = "[::1]:1" timeout = 5 }', ":1: timeout: 5 "),
}
SOUND = {
    "nanoseconds.hcl": 'service { name = "long" check { ttl = 10000000000 timeout = 0 } }',
    "own.hcl": 'node_name = "x" check { name = "g" ttl = "1h" }',
}


def test_files_that_are_probably_misread_give_warnings():
    more = {name: text for name, (text, _) in MISREAD.items()} | SOUND
    with host(more) as (agent, door), Disco(agent.socket, timeout=DEADLINE) as disco:
        reloaded = disco.reload()
        findings = [it.text for it in disco.examine() if it.state == "warning"]
        of_node = {key for key, it in checks_at(door.port).items() if not it[0]}
        argv = [sys.executable, "-m", "discoagent.agent", *CHECK_CONFIG, "--config"]
        checked = subprocess.run(
            [*argv, Path(agent.socket).with_name("agent.toml")],
            capture_output=True,
            text=True,
            env=clean_environment(),
            check=True,
        )

        assert services_at(door.port).keys() - SERVICES.keys() == {"kept", "brief", "long"}
        assert (of_node, reloaded["problems"]) == ({"disk", "e", "f", "g"}, [])
        for said in (reloaded["warnings"], findings, agent.lines, [checked.stderr]):
            text = "\n".join(said)
            assert [name for name, (_, it) in MISREAD.items() if name + it not in text] == []
            assert [name for name in SOUND if name in text] == []


@pytest.mark.root
def test_a_door_with_a_user_of_its_own_reports_for_the_owner_only():
    own = f"[[service]]\nname = 'own'\nuser = {OWNER}\ncheck = {{ ttl = '1h', id = 'own' }}"
    settings = {"policy.maintainers": str(DOOR), "socket_mode": "0666"}
    with host({"own.toml": own}, settings, "tests.doors.unprivileged") as (agent, door):

        def report(uid, check):
            return as_user(uid, lambda: door.ask(f"/v1/agent/check/pass/{check}", "PUT").status)

        assert [report(it, "backup") for it in (STRANGER, 0)] == [403, 200]
        assert [report(it, "own") for it in (STRANGER, OWNER)] == [403, 200]

        with Disco(agent.socket, timeout=DEADLINE) as disco:
            disco.register("other", static=True, check=Check.ttl("1h"))
        of_db, of_other = (("ttl", {"id": it, "word": "pass"}) for it in ("db", "other"))
        assert codes(agent, DOOR, of_db, of_other, ("deregister", {"id": "db"})) == [0, 4, 4]
        assert codes(agent, STRANGER, of_db) == [4]


def test_settings_that_clients_depend_on_give_warnings():
    settings = {
        "watches": [{"type": "service", "service": "web", "args": ["/bin/private"]}],
        "recursors": ["private.example"],
        "dns_config": {"only_passing": True},
        "node_meta": {"zone": "private"},
        "domain": "private",
        "alt_domain": "private",
    }
    more = {"settings.json": json.dumps(settings | {"service": {"name": "kept"}})}
    with host(more) as (agent, door):
        reloaded = ctl("reload", env={"DISCO_SOCKET": agent.socket})
        config = str(Path(agent.socket).with_name("agent.toml"))
        argv = [sys.executable, "-m", "discoagent.agent", *CHECK_CONFIG, "--config", config]
        with Running(argv) as checked:
            assert (checked.code(), reloaded.code) == (0, 0)
        assert "kept" in services_at(door.port)

    for said in (reloaded.out + reloaded.err, "\n".join(checked.lines)):
        assert re.findall(r"/settings.json: (\w+): .* has no effect; ", said) == [*settings]
        assert "private" not in said

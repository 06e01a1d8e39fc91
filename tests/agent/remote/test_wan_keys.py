"""The keys and the port of real gateways at a start, at a reload, and in a rotation."""

import itertools
import socket
import subprocess

import pytest

from discoagent.model.cluster_key import ClusterKey
from tests.agent.sites import Sites
from tests.processes import CHECK_CONFIG, agent, clean_environment
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough


@pytest.fixture(scope="module")
def sites():
    with Sites("east", "west") as sites:
        yield sites


@pytest.fixture
def restored(sites):
    """Put the files of west back after the test."""
    file, tables = sites.key_file("west"), sites.settings["west", "g1"]
    text, gateway = file.read_text(), dict(tables["gateway"])
    yield
    file.chmod(0o600)
    file.write_text(text)
    tables.update(gateway=gateway, datacenter="west", labels={})
    assert sites.reload("west", "g1")["problems"] == []


def settings(sites, node="g1"):
    with sites["west"][node].raw() as asker:
        return asker.ask("settings")["settings"]


def error_of_west(asker):
    return asker.ask("datacenters")["datacenters"][1]["error"]


def test_the_key_is_rotated_while_a_watcher_sees_each_change(sites):
    old, new = sites.key_file("west").read_text(), ClusterKey.new().to_text()
    numbers = itertools.count()
    with sites["east"]["a"].raw() as watcher, sites["west"]["a"].raw() as west:
        events = watcher.watch("web", dc="west")
        assert events.present() == []
        for text, name in itertools.product((old + new, new + old, new), sites.names):
            sites.key_file(name).write_text(text)
            assert sites.reload(name, "g1")["problems"] == []
            for _ in range(3):
                made = west.register("web", id=f"i{next(numbers)}")
                event = next(events)
                assert (event.kind, event.cause, event.instance.id) == (
                    "added",
                    "registered",
                    made.id,
                )
                with sites["east"]["a"].raw() as east:
                    assert "stale_ms" not in east.ask("list", services=["web"], dc="west")

    sites.key_file("east").write_text(old)
    sites.reload("east", "g1")
    with sites["east"]["g1"].raw() as east:
        wait_until(lambda: "has another WAN key" in (error_of_west(east) or ""))
    sites.key_file("east").write_text(new)
    sites.reload("east", "g1")
    sites.wait_reachable("east")


@pytest.mark.usefixtures("restored")
@pytest.mark.parametrize(
    ("spoil", "cause"),
    [
        (lambda it: it.write_text("no key"), "line 1 is not a cluster key"),
        (lambda it: it.chmod(0o644), "may be read by other users"),
    ],
    ids=["content", "mode"],
)
def test_a_bad_key_file_refuses_the_whole_reload(sites, spoil, cause):
    before = settings(sites)
    spoil(sites.key_file("west"))
    done = sites.configure("west", "g1", "labels", zone="b")
    with sites["west"]["g1"].raw() as asker:
        planned = asker.ask("reload", dry_run=True)

    (problem,) = done["problems"]
    assert problem["message"].startswith(f"gateway.key_file: {sites.key_file('west')}")
    assert cause in problem["message"]
    assert planned["problems"] == [problem]
    assert settings(sites) == before


@pytest.mark.usefixtures("restored")
def test_the_name_and_the_port_need_a_restart_and_the_rest_applies(sites):
    before = settings(sites)
    sites.settings["west", "g1"]["datacenter"] = "north"
    done = sites.configure("west", "g1", "gateway", listen="127.0.0.1:9", export=["db"])

    assert done["config"] == {"changed": ["gateway"], "restart": ["datacenter", "gateway.listen"]}
    assert settings(sites) == before | {"gateway": before["gateway"] | {"export": ["db"]}}


def test_a_new_gateway_whose_port_is_taken(sites):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        listen = "{}:{}".format(*taken.getsockname())
        key = str(sites.key_file("west"))
        done = sites.configure("west", "a", "gateway", listen=listen, key_file=key)
        with sites["west"]["a"].raw() as asker:
            planned = asker.ask("reload", dry_run=True)

    (problem,) = done["problems"]
    assert f"gateway.listen: cannot listen on {listen}" in problem["message"]
    assert planned["problems"] == [problem]
    assert settings(sites, "a")["gateway"] is None


@pytest.mark.parametrize(
    ("text", "code", "said"),
    [
        ('key_file = "wan.key"', 0, "wan.key has a cluster key"),
        ('gateway.remote = [{name = "w", addresses = ["w:1"], key_file = "/no"}]', 4, "w.key_file"),
    ],
)
def test_check_config_reads_the_key_files(tmp_path, text, code, said):
    (tmp_path / "wan.key").touch(0o600)
    (tmp_path / "wan.key").write_text(ClusterKey.new().to_text())
    (tmp_path / "agent.toml").write_text(f'gateway.key_file = "wan.key"\n{text}')
    checked = subprocess.run(
        agent("--config", f"{tmp_path}/agent.toml", "--node", "n", *CHECK_CONFIG),
        env=clean_environment(),
        capture_output=True,
        text=True,
        timeout=DEADLINE,
        check=False,
    )

    assert checked.returncode == code
    assert said in checked.stderr

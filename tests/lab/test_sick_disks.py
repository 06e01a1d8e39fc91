"""A host whose disk is stalled keeps its healthy services listed."""

import shutil
import signal
import sys

import pytest

from discoagent.errors import DiscoError
from discoagent.model.cluster_key import ClusterKey, write_new
from tests.house.project import ROOT
from tests.lab.sickness import frozen, loop_device, sick_pair
from tests.ports import free_port
from tests.waiting import wait_until

pytestmark = pytest.mark.lab

OLD, NEW = ClusterKey(b"o" * 32), ClusterKey(b"n" * 32)
# The log is a file, which the test still reads as a stream.
LOGGED = 'touch "$0"; tail -f --pid=$$ "$0" & exec "$@" 2>>"$0"'


@pytest.fixture
def pair():
    with sick_pair() as made, loop_device(made.directory / "image") as device:
        made.disk = made.directory / "disk"
        made.host.run("mount", "--mkdir", device, made.disk)
        yield made


def stored(pair):
    """Return the ids of the instances of `db` on the sick host."""
    with pair.sick.raw() as raw:
        return {it.id for it in raw.list("db", node="sick")}


def keys_of(agent, node):
    with agent.raw() as raw:
        return next(it["installed"] for it in raw.ask("keys")["nodes"] if it["node"] == node)


@pytest.mark.parametrize("seconds", [6, pytest.param(120, marks=pytest.mark.soak)])
def test_a_frozen_disk_with_the_state_the_keys_and_the_log(pair, seconds):
    write_new(pair.directory / "cluster.key", OLD)
    key = ["--key-file", str(pair.directory / "cluster.key")]
    arguments = [*key, "--state-dir", str(pair.disk / "state")]
    pair.start(arguments=arguments, of_peer=key, wrapper=["sh", "-c", LOGGED, pair.disk / "log"])
    pair.disco.register("db", id="gone", static=True)
    cause = f"the disk of {pair.disk}/state does not answer"
    stall = frozen(pair.host.run, pair.disk)

    with (
        pair.unharmed_by(stall, cause=cause, seconds=seconds, changing=["db"]),
        pair.peer.raw() as peer,
        pair.sick.raw() as sick,
    ):
        sick.register("db", id="new", lifetime=["static"])
        sick.ask("deregister", id="db/gone")
        wait_until(lambda: [it.id for it in peer.list("db")] == ["new"])
        peer.ask("change-keys", action="install", key=NEW.word)
        wait_until(lambda: sick.ask("status")["state_error"])
        with pytest.raises(DiscoError, match="not installed"):
            sick.ask("change-keys", action="install", key=NEW.word)
        sick.register("db", id="lease", lifetime=["lease", 20_000])
        for number in range(100):  # if each waited for the disk, they would outlast that lease
            sick.register("db", id=str(number), lifetime=["static"])
        sick.ask("deregister", id="db/lease")
        assert [it.cause for it in pair.disco.history("db/gone")][-1] == "deregistered"
        assert keys_of(pair.peer, "sick") == [OLD.fingerprint]

    pair.sick.logged(f"the disk of {pair.disk}/state has not answered")
    wait_until(lambda: len(keys_of(pair.peer, "sick")) == 2)
    wait_until(lambda: not [it for it in pair.sick.findings() if it[1] == "problem"])
    pair.disco.register("db", id="after", static=True)
    pair.sick.stop(signal.SIGKILL)
    pair.peer.stop()
    pair.start_sick(arguments=arguments)
    assert stored(pair) == {"new", "after", *map(str, range(100))}
    assert len(keys_of(pair.sick, "sick")) == 2


def test_a_file_server_with_the_state_the_settings_and_the_code_hangs(pair):
    """The agent has loaded its code, so even a feature's first use works."""
    served = pair.directory / "served"
    shutil.copytree(ROOT / "discoagent", served / "discoagent")
    (served / "agent.toml").touch()
    arguments = ["--state-dir", str(served / "state"), "--config", str(served / "agent.toml")]
    write_new(pair.directory / "wan.key", NEW)
    site = ["--set=datacenter=east"]
    gateway = [
        f"--set=gateway.key_file={pair.directory}/wan.key",
        f"--set=gateway.listen=127.0.0.1:{free_port()}",
    ]
    pair.start(arguments=arguments + site, of_peer=site + gateway, tree=served)
    wait_until(lambda: pair.sick.status()["gateways"])
    metrics = [sys.executable, "-m", "discoagent.cli", "--socket", pair.sick.socket, "metrics"]
    cause = f"the disk of {served}/state does not answer"

    with pair.sick.raw() as sick, pair.unharmed_by(pair.host.mount_hangs(served), cause=cause):
        assert sick.ask("broadcast", topic="news", event="first") == {}
        assert sick.ask("datacenters")["datacenters"][0]["gateways"] == 1
        assert cause in str(pair.sick.findings())
        assert "discoagent_state_error" in pair.disco.metrics()
        assert "discoagent_state_error" in pair.host.run(*metrics)

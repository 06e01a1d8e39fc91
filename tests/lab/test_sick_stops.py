"""A stop stores every acknowledged change if the disk works again in time."""

import signal
import time
from contextlib import ExitStack, contextmanager

import pytest

from discoagent.agent.keys.storage import STALL_SECONDS
from discoagent.model.cluster_key import ClusterKey, write_new
from tests.agent.harness import NO_DOORS, AgentProcess
from tests.lab.sickness import frozen, loop_device, sick_host

pytestmark = pytest.mark.lab

USED, SPARE = ClusterKey(b"u" * 32), ClusterKey(b"s" * 32)
OBEYS_MODES = ["setpriv", "--bounding-set=-dac_override,-dac_read_search"]
CHANGED = {"kept": "maint", "new": "passing"}


class Node:
    """An agent with its own disk, which only a stop retries."""

    def __init__(self, host, ending):
        self.host, self.disk, self._ending = host, host.directory / "disk", ending
        self.state = self.disk / "state"

    def start(self):
        directory = self.host.directory
        flags = ["--bind=127.0.0.1:0", f"--state-dir={self.state}"]
        flags += [f"--key-file={directory}/cluster.key", f"--config={directory}/agent.toml"]
        flags += [f"--set={key}={value}" for key, value in NO_DOORS.items()]
        kind = self.host.inside(AgentProcess, OBEYS_MODES)
        hourly = {"store.store.RETRY_SECONDS": 3600.0, "agent.incarnation.SEND_AGAIN": 3600.0}
        agent = kind(directory, "a", flags, constants=hourly)
        self.agent = self._ending.enter_context(agent)
        agent.wait_ready()

    def ask(self, operation, **arguments):
        with self.agent.raw() as raw:
            return raw.ask(operation, **arguments)

    def register(self, name):
        self.ask("register", service="db", id=name, lifetime=["static"])

    def change(self):
        self.register("new")
        self.ask("deregister", id="old")
        self.ask("maint", on=True, id="kept")

    def remove_spare_key(self):
        self.ask("change-keys", action="remove", key=SPARE.fingerprint)

    def keys(self):
        return self.ask("keys")["nodes"][0]["installed"]

    def states(self):
        with self.agent.raw() as raw:
            return {it.id: it.state for it in raw.list("db")}

    @contextmanager
    def started_read_only(self, end=signal.SIGTERM):
        self.agent.stop(end)
        self.host.run("mount", "-o", "remount,ro", self.disk)
        self.start()
        yield
        self.host.run("mount", "-o", "remount,rw", self.disk)


@pytest.fixture
def node():
    with sick_host() as host, loop_device(host.directory / "image") as disk, ExitStack() as ending:
        made = Node(host, ending)
        host.run("mount", "--mkdir", disk, made.disk)
        write_new(host.directory / "cluster.key", USED)
        (host.directory / "agent.toml").touch()
        made.start()
        made.register("old")
        made.register("kept")
        made.ask("change-keys", action="install", key=SPARE.word)
        yield made


def test_a_disk_that_was_full(node):
    filler = node.disk / "filler"
    fill = 'fallocate -l 1G "$0"; dd if=/dev/zero of="$0" bs=1k oflag=append conv=notrunc; true'
    node.host.run("sh", "-c", fill, filler)
    node.change()
    node.agent.logged("cannot be written")
    node.register("late")
    node.host.run("rm", filler)
    node.host.run("sync", "-f", node.disk)

    assert node.agent.stop() == 0

    node.start()
    assert node.states() == CHANGED | {"late": "passing"}


def test_a_leave_after_the_repair_of_a_read_only_disk(node):
    with node.started_read_only(signal.SIGKILL):
        node.change()
        node.remove_spare_key()

    node.ask("leave")

    assert node.agent.wait() == 0
    node.start()
    assert (node.states(), node.keys()) == (CHANGED, [USED.fingerprint])


@pytest.mark.parametrize("leaves", [False, True])
def test_an_unread_state_is_merged_first(node, leaves):
    node.agent.stop()
    node.host.run("chmod", "0", node.state / "agent.db")
    node.start()
    node.register("new")
    node.host.run("chmod", "600", node.state / "agent.db")

    if leaves:
        node.ask("leave")
    else:
        node.agent.signal(signal.SIGTERM)

    assert node.agent.wait() == 0
    node.agent.logged("left the cluster" if leaves else "stopped")
    node.start()
    assert set(node.states()) == {"old", "kept", "new"}


@pytest.mark.parametrize("had_failed", [False, True])
def test_a_disk_that_thaws_during_the_stop(node, had_failed):
    if had_failed:
        with node.started_read_only():
            assert node.agent.status()["state_error"]

    with frozen(node.host.run, node.disk):
        node.change()
        node.ask("change-keys", action="use", key=USED.fingerprint)  # blocks the next write
        node.remove_spare_key()
        node.agent.signal(signal.SIGTERM)
        time.sleep(2 * STALL_SECONDS)

    assert node.agent.wait() == 0
    node.start()
    assert (node.states(), node.keys()) == (CHANGED, [USED.fingerprint])


def test_a_reload_that_hangs_does_not_delay_the_exit(node):
    services = node.host.directory / "services.d"
    services.mkdir()
    with node.host.mount_hangs(services):
        node.agent.signal(signal.SIGHUP)
        node.agent.logged("configuration reloaded")  # the service files are next
        node.agent.status()

        assert node.agent.stop() == 0

"""A node key that could not be read or stored costs no second outage after the repair."""

import signal
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from discoagent.agent.keys import storage
from discoagent.agent.peers.stalls import MEASURE_INTERVAL
from discoagent.core.greeter import GREETING_TIMEOUT
from discoagent.mesh.curve import NodeKey
from discoagent.model.cluster_key import ClusterKey, write_new
from discoagent.store.versions import LATER_FORMAT
from tests.agent.harness import DAEMON, AgentProcess, Cluster
from tests.agent.restarting import NO_CLIENT_AWAITED, Witness, mark, told
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

SETTINGS = NO_CLIENT_AWAITED | {"timing.restart_grace": "10m"}
REFUSED, STORED = "refused by a: node b", "node.key has the node key in use"


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster() as cluster:
        write_new(cluster.directory / "key", ClusterKey.new())
        (cluster.directory / "boot").write_text("1")
        yield cluster


def start(
    cluster: Cluster,
    node: str,
    *flags: str,
    program: str = "tests.agent.programs.bound_by_modes",
    **options,
) -> AgentProcess:
    flags = ("--key-file", str(cluster.directory / "key"), *flags)
    return cluster.start(node, arguments=flags, settings=SETTINGS, program=program, **options)


def key_of(node: str, agent: AgentProcess) -> str:
    with agent.raw() as raw:
        return next((it["key"] for it in raw.ask("members")["members"] if it["node"] == node), "")


def key_findings(agent: AgentProcess) -> list[str]:
    return [text for subject, _, text, _ in agent.findings() if subject == "key"]


def refused(cluster: Cluster) -> Path:
    """Run b with an instance and a temporary key, which a refuses; return the unreadable file."""
    a, b = start(cluster, "a"), start(cluster, "b")
    mark(cluster, "b", "first")
    with a.raw() as raw:
        wait_until(lambda: raw.list("mark") and key_of("b", a))
    b.stop()
    (b.state / "node.key").chmod(0)
    start(cluster, "b").logged(REFUSED)
    return b.state / "node.key"


def accept(cluster: Cluster) -> str:
    """Let a accept the temporary key of b, and return that key."""
    with cluster["a"].raw() as at_a, cluster["b"].raw() as at_b:
        at_a.ask("forget", node="b")
        at_b.ask("join", addresses=[cluster["a"].bind])
        wait_until(lambda: at_a.list("mark") and at_a.states().get("b") == "alive")
    return key_of("b", cluster["b"])


def assert_silent_restart(cluster: Cluster, key: str, end: int = signal.SIGTERM) -> None:
    with Witness(cluster["a"].socket) as witness:
        cluster["b"].stop(end)
        b = start(cluster, "b")
        assert key_of("b", b) == key
        mark(cluster, "b", "last")
        assert told(witness.until("added", "last")) == []
    assert not [line for line in b.lines if "node key" in line]


def test_a_restart_before_peers_accept_the_temporary_key_returns_to_the_stored_one(
    cluster: Cluster,
) -> None:
    refused(cluster).chmod(0o600)
    wait_until(lambda: "until a peer has accepted" in str(key_findings(cluster["b"])))

    assert_silent_restart(cluster, key_of("b", cluster["a"]))


def test_a_repair_before_peers_accept_the_temporary_key(cluster: Cluster) -> None:
    refused(cluster).chmod(0o600)
    key = accept(cluster)
    cluster["b"].logged(STORED)

    assert key_findings(cluster["b"]) == []
    assert_silent_restart(cluster, key, signal.SIGKILL)


def test_a_repair_after_peers_have_accepted_it_and_just_before_the_stop(cluster: Cluster) -> None:
    path = refused(cluster)
    key = accept(cluster)
    assert "temporary node key" in str(key_findings(cluster["b"]))
    path.chmod(0o600)

    assert_silent_restart(cluster, key)


def test_a_first_start_that_cannot_write(cluster: Cluster) -> None:
    state = cluster.directory / "b.state"
    state.mkdir(mode=0o500)
    start(cluster, "a")
    b = start(cluster, "b")
    assert "cannot store the node key" in str(key_findings(b))
    state.chmod(0o700)
    b.logged(STORED)

    assert key_findings(b) == []
    assert_silent_restart(cluster, wait_until(lambda: key_of("b", cluster["a"])))


@pytest.mark.parametrize("unreadable", [(), ("agent.db", "node.key")], ids=["read-only", "unread"])
def test_the_key_of_another_name_is_neither_used_nor_overwritten(
    cluster: Cluster, unreadable: tuple[str, ...]
) -> None:
    def started(node: str) -> tuple[AgentProcess, str]:
        cluster.agents.clear()  # no seed, so no peer can be bound to a stored key
        agent = start(cluster, node, "--state-dir", str(state))
        return agent, key_of(node, agent)

    state = cluster.directory / "state"
    agent, key_x = started("x")
    agent.stop()
    secret = (state / "node.key").read_bytes()
    for name in unreadable:
        (state / name).chmod(0)
    state.chmod(0o700 if unreadable else 0o500)
    agent, key_y = started("y")
    (state / "node.key").chmod(0o600)
    agent.stop()  # it tries to store its key
    assert key_y != key_x
    assert (state / "node.key").read_bytes() == secret

    agent, key_y = started("y")
    state.chmod(0o700)
    (state / "agent.db").chmod(0o600)
    agent.stop()

    assert (state / "@test" / "x.key").read_bytes() == secret
    assert started("y")[1] == key_y


def test_doctor_names_the_refusal_on_both_hosts_until_it_has_ended(cluster: Cluster) -> None:
    refused(cluster).chmod(0o600)
    at_a, at_b = ({it[0]: it[3] for it in cluster[node].findings()} for node in "ab")
    assert at_b["peer a"] == "see the finding `name`"
    assert "`node.key`" in at_a["name"]

    assert_silent_restart(cluster, key_of("b", cluster["a"]))
    assert [it for it in cluster["a"].findings() if it[0] == "name"] == []


def test_a_refusal_is_no_stall(cluster: Cluster) -> None:
    a, b = start(cluster, "a"), start(cluster, "b")
    wait_until(lambda: key_of("b", a))
    b.stop()
    (b.state / "node.key").unlink()
    stall_seconds = 2.5 * GREETING_TIMEOUT
    b = start(
        cluster, "b", constants={"agent.peers.stalls.STALL_SECONDS": stall_seconds}, program=DAEMON
    )
    b.logged(REFUSED)
    time.sleep(stall_seconds + 2 * MEASURE_INTERVAL)

    assert [it for it in b.findings() if it[0] == "path"] == []


def test_a_stalled_disk_holds_up_only_the_write(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(storage, "STALL_SECONDS", 0.01)
    files, key, answers = storage.KeyStorage(tmp_path), NodeKey.new(), threading.Event()

    files.store_node_key(key, lambda: answers.wait(DEADLINE), may_replace=False)
    answers.set()
    files.wait_until_idle(time.monotonic() + DEADLINE)

    assert (tmp_path / "node.key").read_bytes() == key.secret


def test_the_key_file_of_a_later_release_stays(tmp_path: Path) -> None:
    files, later = storage.KeyStorage(tmp_path), LATER_FORMAT + b"2\n"
    (tmp_path / "node.key").write_bytes(later)

    files.store_node_key(NodeKey.new(), lambda: True, may_replace=True)

    assert (tmp_path / "node.key").read_bytes() == later

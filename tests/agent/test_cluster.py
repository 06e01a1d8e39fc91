"""Agents together: readiness, joining, what is seen elsewhere, and how an agent goes and comes."""

import signal
import socket
import socketserver
import threading
from collections.abc import Iterator
from typing import Any

import pytest

from discoagent.errors import Conflict
from discoagent.model.check import Check
from discoagent.model.instance import Body
from tests.agent.harness import STEADY, Cluster, scratch_directory, start_agent
from tests.agent.local_world import a_process
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """Three agents that no test ends."""
    with Cluster("a", "b", "c", settings=STEADY) as running:
        yield running


@pytest.mark.quick
def test_registered_here_seen_there(cluster: Cluster) -> None:
    """Added, updated with before and after, removed with its cause and actor, on every agent."""
    with cluster["a"].raw() as asker, cluster["b"].raw() as b, cluster["c"].raw() as c:
        watches = [b.watch("web"), c.watch("web")]
        for events in watches:
            assert events.present() == []
        web = asker.register("web", port=80)
        asker.ask("update", id="web-80", tag=["v2"])
        asker.ask("deregister", id="web-80")
        for events in watches:
            added, updated, removed = next(events), next(events), next(events)
            assert (added.kind, added.instance, added.cause) == ("added", web, "registered")
            assert (updated.kind, updated.before, updated.cause) == ("updated", web, "updated")
            assert (removed.kind, removed.before) == ("removed", updated.instance)
            assert removed.cause == "deregistered"
            assert removed.actor == web.owner


@pytest.mark.quick
def test_a_process_ends_there_too(cluster: Cluster) -> None:
    """The cause is that of its own agent."""
    with cluster["a"].raw() as asker, cluster["b"].raw() as watcher, a_process() as process:
        events = watcher.watch("job")
        events.present()
        asker.register("job", lifetime=["process", process.pid])
        process.kill()
        assert [next(events).cause, next(events).cause] == ["registered", "exit:SIGKILL"]


@pytest.mark.quick
def test_every_agent_has_the_reason(cluster: Cluster) -> None:
    """A failing check is explained everywhere, without its output, which its owner may read."""
    with cluster["a"].raw() as asker, cluster["b"].raw() as watcher:
        events = watcher.watch("job")
        events.present()
        asker.register("job", lifetime=["static"], checks=[Check.ttl("1h").packed()])
        for word in ("pass", "fail"):
            asker.ask("ttl", id="job", word=word, note="secret")
        pending, passing, critical = (next(events).instance for _ in range(3))
        assert watcher.list("job") == [critical]
        asker.ask("deregister", id="job")

    assert pending is not None
    assert passing is not None
    assert critical is not None
    assert (pending.reason, passing.reason) == ("ttl: not passed yet", None)
    assert critical.reason == "ttl: its owner reported critical"
    assert "secret" not in str(critical.to_json())


def test_the_round_trip_to_each_node(cluster: Cluster) -> None:
    """It is 0 for its own node, and known for each other one once they are connected."""
    with cluster["a"].raw() as asker:

        def known() -> list[float | None]:
            return [it["rtt_ms"] for it in asker.ask("members")["members"] if it["node"] in "abc"]

        wait_until(lambda: None not in known())
        own, *others = known()

    assert own == 0
    assert all(it is not None and 0 < it < 1_000 for it in others)


def test_ids_in_the_whole_cluster(cluster: Cluster) -> None:
    """This node's own is preferred; another node's is refused with the node to go to."""
    with cluster["a"].raw() as a, cluster["b"].raw() as b:
        a.register("db", id="one", lifetime=["static"])
        wait_until(lambda: b.list("db"))
        error = b.refusal("deregister", id="one")
        assert (error.code, error.kind) == (4, "other-node")
        assert "node a" in error.message

        b.register("db", id="one", lifetime=["static"])
        assert b.ask("deregister", id="db/one")["row"][2] == "b"
        assert b.ask("get", id="one")["row"][2] == "a"
        with cluster["c"].raw() as c:
            b.register("db", id="one", lifetime=["static"])
            wait_until(lambda: len(c.list("db")) == 2)
            several = c.refusal("get", id="db/one")
            assert several.kind == "ambiguous"
            assert "db/one@a, db/one@b" in several.message
        b.ask("deregister", id="one")
        a.ask("deregister", id="one")


@pytest.mark.release_only
@pytest.mark.parametrize("total", [2_000, pytest.param(10_000, marks=pytest.mark.soak)])
def test_thousands_reach_all_agents(cluster: Cluster, total: int) -> None:
    """And an agent that joins then is ready only once it has them all."""
    with cluster["a"].raw() as asker, cluster["b"].raw() as b:
        for number in range(total):
            asker.send("register", service="bulk", id=f"b{number}", lifetime=["static"])
        assert all(asker.receive()[1] == 0 for _ in range(total))
        wait_until(lambda: b.ask("services")["services"] == [["bulk", {"passing": total}]])
        newcomer = cluster.start("d")
        with newcomer.raw() as d:
            assert d.ask("services") == {
                "services": [["bulk", {"passing": total}]],
                "partial": False,
            }
        for number in range(total):
            asker.send("deregister", id=f"bulk/b{number}@a")
        assert all(asker.receive()[1] == 0 for _ in range(total))
        wait_until(lambda: b.ask("services")["services"] == [])
        newcomer.stop(signal.SIGTERM)


def test_alone_with_seeds() -> None:
    """Not ready until 2 s without a peer have passed; queries are partial before, changes are
    not.
    """
    with (
        scratch_directory() as directory,
        start_agent(directory, join=["127.0.0.1:1"], ready=False) as agent,
        agent.raw() as asker,
    ):
        status = asker.ask("status")
        assert (status["ready"], status["alone"]) == (False, False)
        web = asker.register("web", port=80)
        assert asker.ask("get", id="web-80")["partial"] is True
        assert asker.ask("services")["partial"] is True

        events = asker.watch()
        found = asker.ask("get", id="web-80", wait_ms=10_000)
        assert found["partial"] is False
        assert [event.instance for event in events.present()] == [web]
        status = asker.ask("status", ready_ms=10_000)
        assert (status["ready"], status["alone"]) == (True, True)
        assert "127.0.0.1:1" in agent.logged("warning: no peer was reached in 2 s")
        agent.logged("ready node=a ")


def test_a_peer_that_greets_it_ends_alone_before_its_own_hello_is_answered():
    program = "tests.agent.programs.lost_hellos"
    with (
        scratch_directory() as directory,
        start_agent(directory, "a", join=["127.0.0.1:1"], program=program) as first,
    ):
        assert first.status()["alone"]
        with start_agent(directory, "b", join=[first.bind]):
            assert not first.status()["alone"]


def test_a_seed_by_name() -> None:
    """A DNS name is looked up, and every address of it tried."""
    with scratch_directory() as directory, start_agent(directory, "a") as first:
        port = first.bind.rpartition(":")[2]
        with start_agent(directory, "b", join=[f"localhost:{port}"]) as second:
            status = second.status()
            assert (status["alone"], status["members"]) == (False, {"alive": 2})


def test_join_by_hand() -> None:
    """Results by address: reached, itself, a closed port, another cluster."""
    with (
        scratch_directory() as directory,
        start_agent(directory, "a") as a,
        start_agent(directory, "b") as b,
        start_agent(directory, "x", cluster="other") as x,
        b.raw() as asker,
    ):
        addresses = [a.bind, b.bind, "127.0.0.1:1", x.bind]
        results = asker.ask("join", addresses=addresses, wait_ms=round(DEADLINE * 1000))["results"]
        assert [result[0] for result in results] == addresses
        assert [(ok, code) for _, ok, _, code in results] == [
            (True, 0),
            (True, 0),
            (False, 1),
            (False, 4),
        ]
        assert results[2][2] == "no agent listens at 127.0.0.1:1: connection refused"
        assert "'test'" in results[3][2]
        assert "'other'" in results[3][2]
        for agent in (b, x):
            line = agent.logged("belongs to cluster")
            assert "'test'" in line
            assert "'other'" in line
            assert sum("belongs to cluster" in each for each in agent.lines) == 1
        assert asker.states().keys() == {"a", "b"}
        with x.raw() as other:
            assert other.states().keys() == {"x"}


class Mail(socketserver.BaseRequestHandler):
    """Greets each client as a mail server does."""

    def handle(self) -> None:
        """Send the greeting, and read no answer."""
        self.request.sendall(b"220 mail.example.com ESMTP\r\n")


def test_join_where_another_program_listens() -> None:
    """The error has the observation beside the timeout: mute, or no agent."""
    with (
        scratch_directory() as directory,
        start_agent(directory, "a") as a,
        a.raw() as asker,
        socket.create_server(("127.0.0.1", 0)) as mute,
        socketserver.TCPServer(("127.0.0.1", 0), Mail) as mail,
    ):
        serving = threading.Thread(target=mail.serve_forever)
        serving.start()
        try:
            ports = (mute.getsockname()[1], mail.server_address[1])
            quiet, talking = (f"127.0.0.1:{port}" for port in ports)
            results = asker.ask("join", addresses=[quiet, talking], wait_ms=4_000)["results"]
        finally:
            mail.shutdown()
            serving.join()

    assert [error for *_, error, _ in results] == [
        f"no answer from {quiet} in 4 s: a process accepts the connection, but sends nothing",
        f"no answer from {talking} in 4 s: a process answers there; is it an agent's `bind` port?",
    ]


def test_a_running_namesake_ends_the_newcomer() -> None:
    """Exit 6, with the address at which the name is in use, in one line."""
    with (
        scratch_directory() as directory,
        start_agent(directory, "a") as first,
        scratch_directory() as elsewhere,
        start_agent(elsewhere, "a", join=[first.bind], ready=False) as second,
    ):
        assert second.wait() == Conflict.code
        said = f" error: node name a is in use at {first.bind}, last seen 0.0 s ago"
        said += ": a running host has this name, so set another `node` on the new one"
        (error,) = (line for line in second.lines if " error: " in line)
        assert error.endswith(said)


def test_an_operator_joins_where_the_name_is_taken() -> None:
    """The join fails with the code of a conflict; the agent continues to serve."""
    with (
        scratch_directory() as directory,
        start_agent(directory, "a") as first,
        scratch_directory() as elsewhere,
        start_agent(elsewhere, "a") as second,
        second.raw() as asker,
    ):
        ((_, ok, error, code),) = asker.ask("join", addresses=[first.bind])["results"]

        assert (ok, code) == (False, Conflict.code)
        assert f"in use at {first.bind}" in error
        assert asker.register("web", port=80) == asker.list()[0]


@pytest.mark.parametrize("lifetime", [["process"], ["lease", 60_000]])
def test_leave_is_at_once(lifetime: list[Any]) -> None:
    """Every entry is removed elsewhere, the node has left, its agent ends with 0."""
    with Cluster("a", "b") as pair, pair["b"].raw() as watcher:
        events = watcher.watch()
        events.present()
        with pair["a"].raw() as asker:
            asker.register("web", port=80, lifetime=lifetime)
            asker.ask("leave")
        assert [next(events).cause, next(events).cause] == ["registered", "node-left"]
        assert pair["a"].wait() == 0
        assert watcher.states()["a"] == "left"


def test_a_restart_makes_no_event() -> None:
    """The owner registers again with its former row, and no watcher gets an event."""
    with Cluster("a", "b") as pair, pair["b"].raw() as watcher:
        events = watcher.watch()
        events.present()
        with pair["a"].raw() as asker:
            asker.register("web", port=80)
            row = asker.ask("update", id="web-80", tag=["v2"])["row"]
        assert [next(events).kind, next(events).kind] == ["added", "updated"]
        told = Body.unpack(row[5])
        for number in (signal.SIGTERM, signal.SIGKILL):
            pair["a"].stop(number)
            pair.start("a")
            with pair["a"].raw() as asker:
                again = asker.ask(
                    "register",
                    service="web",
                    port=80,
                    tags=told.tags,
                    ref=told.ref,
                    registered_ms=told.registered_ms,
                    updated_ms=told.updated_ms,
                )
                assert again == {"row": row, "adopted": True}
                last = asker.register("last", id=str(number), lifetime=["static"])
                assert next(events).instance == last
        assert watcher.states() == {"a": "alive", "b": "alive"}

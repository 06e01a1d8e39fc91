"""The client against a real agent: the contract with a program, for threads and for tasks."""

import os
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from discoagent.client import Disco, Spec
from discoagent.errors import (
    Conflict,
    DiscoError,
    FilterError,
    InvalidRequest,
    NoInstance,
    TimeoutExpired,
)
from discoagent.model.check import Check
from discoagent.model.instance import Event, Lifetime
from tests.agent.constants import ROOM, SMALL_BATCHES
from tests.agent.harness import AgentProcess, scratch_directory, start_agent
from tests.client.blocking import Connect
from tests.ports import free_address
from tests.waiting import DEADLINE, PATIENCE, wait_until


@pytest.fixture
def disco(agent: AgentProcess, connect: Connect) -> Iterator[Disco]:
    with connect(agent.socket, timeout=DEADLINE) as disco:
        yield disco


@pytest.fixture
def small(connect: Connect) -> Iterator[Disco]:
    """Return a client of an agent whose watches have small batches."""
    with (
        scratch_directory() as directory,
        start_agent(directory, constants=SMALL_BATCHES) as agent,
        connect(agent.socket, timeout=DEADLINE) as disco,
    ):
        yield disco


@pytest.fixture
def sleeper() -> Iterator[subprocess.Popen[bytes]]:
    """Return another process that runs until it is ended."""
    with subprocess.Popen(["sleep", "600"]) as process:
        yield process
        process.kill()


def next_of(watch: Iterator[Event]) -> tuple[str, str | None]:
    """Return kind and cause of the next event."""
    event = next(watch)
    return event.kind, event.cause


# -- queries ---------------------------------------------------------------------------------------


def test_the_identity_of_the_agent(disco: Disco, agent: AgentProcess) -> None:
    status = disco.status()

    assert (status["node"], status["cluster"], status["pid"]) == ("a", "test", agent.pid)
    assert disco.ping()["node"] == "a"
    assert disco.ping()["ms"] > 0
    assert [(member.node, member.state) for member in disco.members()] == [("a", "alive")]
    assert disco.status(ready=DEADLINE)["ready"] is True
    assert disco.partial is False


def test_no_timeout_is_too_long(agent: AgentProcess, connect: Connect) -> None:
    with connect(agent.socket, timeout="99999999h") as disco:
        assert [member.node for member in disco.members()] == ["a"]


@pytest.mark.parametrize("timeout", [0, -1, "0s", "0.1ms", float("nan"), "soon", None])
def test_a_timeout_that_leaves_no_time_is_refused(timeout: Any, connect: Connect) -> None:
    with pytest.raises(InvalidRequest, match="timeout: ") as refused:
        connect(timeout=timeout)
    assert refused.value.field == "timeout"


def test_history_with_a_limit_has_the_last_events(disco: Disco) -> None:
    with disco.register("limited", id="1", port=80) as held:
        held.update(port=81)
        held.update(port=82)
        events = disco.history(service="limited")[-3:]

        assert disco.history(service="limited", limit=2) == events[1:]
        assert disco.history("limited/1", limit=3) == events
        assert disco.history(limit=1) == events[2:]
    with pytest.raises(InvalidRequest, match="limit: "):
        disco.history(limit=0)


def test_the_past(disco: Disco) -> None:
    held = disco.register("past", id="1", port=80)
    added = disco.history("past/1")[-1]
    assert added.seen_at is not None
    held.close()

    assert [it.cause for it in disco.why_instance("past/1")] == ["registered", "deregistered"]
    assert disco.history(since="1ms") == [] or disco.missing is None
    assert [it.port for it in disco.at(added.seen_at, "past")] == [80]
    assert disco.at("-1h", "past") == []
    assert disco.missing is not None
    assert disco.missing.since is None


def test_an_operator_s_questions(disco: Disco) -> None:
    assert "discoagent_ready" in disco.metrics()
    assert disco.settings()["node"] == "a"
    assert disco.reload(dry_run=True)["dry_run"]
    assert disco.converged()["converged"]
    for ask in (disco.why, disco.forget):
        with pytest.raises(NoInstance):
            ask("nobody")
    assert [it["ok"] for it in disco.join(free_address())] == [False]


def test_the_log_of_the_agent(disco: Disco) -> None:
    """The level is set again and again, for a log that is asked for at the first line."""
    level = disco.log_level()
    lines = disco.monitor("debug", timeout=DEADLINE)
    with ThreadPoolExecutor(1) as reader:
        first = reader.submit(next, lines)
        wait_until(lambda: disco.log_level("debug") == "debug" and first.done())

    assert first.result().level in {"debug", "info", "warning"}
    assert disco.log_level(level) == level


def test_a_registration_is_found_in_every_way(disco: Disco) -> None:
    disco.register("ask", port=80, tags=["v1", "eu"], meta={"k": "v"})
    two = disco.register("ask", id="two", tags=["v2"], address="10.0.0.7").instance

    assert [it.id for it in disco.list("ask")] == ["ask-80", "two"]
    assert [it.id for it in disco.list("ask", tag=["v1", "eu"])] == ["ask-80"]
    assert disco.list("ask", node="elsewhere") == []
    assert disco.get("two") == two == disco.get("ask/two@a")
    assert disco.resolve("ask").id == "ask-80"
    assert disco.resolve("ask", prefer={"k": "v"}).id == "ask-80"
    assert [it.id for it in disco.list("ask", filter="port == null")] == ["two"]
    assert {it["service"]: it["usable"] for it in disco.services()}["ask"] == 2
    with pytest.raises(NoInstance):
        disco.resolve("ask", tag="v2")
    with pytest.raises(NoInstance):
        disco.get("ask/three")


def test_an_instance_is_what_was_registered(disco: Disco) -> None:
    web = disco.register("shape", port=80, tags=["b", "a", "b"], meta={"k": "v"}).instance

    assert (web.name, web.port, web.tags, dict(web.meta)) == (
        "shape/shape-80@a",
        80,
        ("b", "a"),
        {"k": "v"},
    )
    assert web.lifetime == Lifetime("process", pid=os.getpid())
    assert (web.owner.uid, web.owner.pid) == (os.geteuid(), os.getpid())
    assert web.state == "passing"
    assert web.ref.startswith("a.")


@pytest.mark.parametrize(
    ("given", "field"),
    [
        ({"port": 0}, "port"),
        ({"port": "80"}, "port"),
        ({"id": "a b"}, "id"),
        ({"tags": ["\n"]}, "tags"),
        ({"meta": {"k": 1}}, "meta"),
        ({"meta": {1: "v"}}, "meta"),
        ({"wait_seen": 0}, "wait_seen"),
        ({"ttl": "1w"}, "ttl"),
        ({"address": "[::1]"}, "address"),
    ],
)
def test_a_value_beyond_its_bound_is_refused_by_name(disco: Disco, given: Any, field: str) -> None:
    with pytest.raises(InvalidRequest) as caught:
        disco.register("bad", **given)

    assert caught.value.field == field
    assert disco.list("bad", all=True) == []


# -- registrations ---------------------------------------------------------------------------------


def test_a_registration_is_changed_and_ended_by_its_handle(disco: Disco) -> None:
    watch = disco.watch("handle")
    assert next_of(watch) == ("synced", None)

    with disco.register("handle", port=80, meta={"zone": "a"}) as web:
        assert web.update(meta={"zone": "b"}, tag="new").meta == {"zone": "b"}
        assert (web.instance.tags, web.instance.port) == (("new",), 80)
        assert web.update().tags == ("new",)
    web.close()

    assert [next_of(watch) for _ in range(3)] == [
        ("added", "registered"),
        ("updated", "updated"),
        ("removed", "deregistered"),
    ]
    with pytest.raises(NoInstance, match="closed"):
        web.update(port=1)


def test_by_id_as_well(disco: Disco) -> None:
    web = disco.register("byid", port=80, tags=["a"])

    assert disco.update("byid/byid-80", tag="b", untag=["a"], set={"k": "v"}).tags == ("b",)
    assert web.instance.meta == {"k": "v"}
    assert disco.deregister("byid-80").tags == ("b",)
    with pytest.raises(NoInstance):
        disco.deregister("byid-80")
    web.close()


def test_leases_checks_and_the_state_of_instances(disco: Disco) -> None:
    """By handle, and by id."""
    web = disco.register("own", port=80, wait_seen="all")
    assert web.seen == {"seen": [], "missing": [], "slowest": None, "alone": None}
    lease = disco.register("own", id="lease", ttl="30s")
    assert lease.renew().id == "lease"
    assert disco.renew("own/lease").lifetime.ttl_ms == 30_000
    with disco.register("own", id="checked", check=Check.ttl("60s")) as checked:
        assert checked.ttl("pass").state == "passing"
        assert disco.ttl("own/checked", "warn", "slow").state == "warning"
    assert [it.state for it in disco.maint("own/lease")] == ["maint"]
    assert [it.state for it in disco.maint("own/lease", on=False)] == ["passing"]
    assert [it["last"] for it in disco.drain_plan("own/lease")] == [False]
    assert [it.state for it in disco.drain("own/lease")] == ["draining"]


def test_presence(disco: Disco) -> None:
    alice = disco.track("room:1", "alice", {"device": "tv"})
    bob = disco.track("room:1", "bob", ttl="30s")
    assert list(disco.presence("room:1")) == ["alice", "bob"]
    assert alice.update({"device": "phone"})["device"] == "phone"
    assert alice.meta == disco.presence("room:1")["alice"][0]
    assert bob.renew() == bob.meta
    assert disco.retrack("room:1", bob.ref, {"n": 1}).meta == {"n": 1}
    assert [it["topic"] for it in disco.presence()] == ["room:1"]
    assert [it.key for it in disco.tracked("room:1")] == ["alice", "bob"]

    assert disco.untrack("room:1", bob.ref).key == "bob"
    with pytest.raises(NoInstance):
        bob.update({})
    alice.close()
    assert disco.presence("room:1") == {}


def test_the_newest_handle_owns_the_entry_and_an_older_one_ends_nothing(
    disco: Disco, agent: AgentProcess, connect: Connect
) -> None:
    older = disco.register("twice", port=80)
    with connect(agent.socket, timeout=DEADLINE) as another:
        newest = another.register("twice", port=80, tags=["new"])
        older.close()
        assert [it.tags for it in disco.list("twice")] == [("new",)]
        assert older.instance.tags == ("new",)
        assert older.update(tag="more").tags == ("new", "more")
        assert newest.instance.tags == ("new", "more")

        newest.close()
        assert disco.list("twice") == []


def test_two_handles_of_one_entry(
    disco: Disco, agent: AgentProcess, connect: Connect, path: str
) -> None:
    """The older handle ends nothing, also if its client knows the agent by another path."""
    Path(path).symlink_to(agent.socket)
    with connect(path, timeout=DEADLINE) as linked:
        older = [disco.register("dup"), linked.register("dup")]
        newest = disco.register("dup")
        for each in older:
            each.close()
            assert [it.name for it in disco.list("dup")] == [newest.name]
        assert newest.update(port=81).port == 81

        newest.close()
        assert disco.list("dup") == []


def test_waiting_for_a_service(disco: Disco, agent: AgentProcess, connect: Connect) -> None:
    with ThreadPoolExecutor(1) as others, connect(agent.socket, timeout=DEADLINE) as another:
        both = others.submit(another.wait, "awaited", 2, timeout=DEADLINE)
        held = [disco.register("awaited", port=port) for port in (80, 81)]
        assert [it.port for it in both.result()] == [80, 81]
        gone = others.submit(another.wait, "awaited", gone=True)
        for each in held:
            each.close()
        assert gone.result() == []

    with pytest.raises(TimeoutExpired, match="awaited has 0 usable instances"):
        disco.wait("awaited", timeout="10ms")
    for wrong in ({"count": 0}, {"count": 2, "gone": True}, {"timeout": 0}):
        with pytest.raises(InvalidRequest):
            disco.wait("awaited", **wrong)  # type: ignore[arg-type]


def test_a_client_that_ends_takes_its_own_registrations_along(
    agent: AgentProcess, disco: Disco, sleeper: subprocess.Popen[bytes], connect: Connect
) -> None:
    with connect(agent.socket, timeout=DEADLINE) as other:
        other.register("ends", id="own")
        other.register("ends", id="lease", ttl="60s")
        other.register("ends", id="left-alone", hold=False)
        other.register("ends", id="static", static=True)
        other.register("ends", id="other", pid=sleeper.pid)

    left = [it.id for it in disco.list("ends")]
    assert left == ["left-alone", "other", "static"]
    for name in left:
        disco.deregister(f"ends/{name}")


def test_a_short_lease_is_renewed_before_a_long_one_that_came_first(disco: Disco) -> None:
    with disco.register("long", ttl="1h"), disco.register("short", ttl="1s") as short:
        registered = short._held.renewed_at

        wait_until(lambda: short._held.renewed_at > registered)


def test_a_lease_renews_itself_and_one_that_is_not_held_lapses(disco: Disco) -> None:
    """The end of the one that is not renewed is the time at which the other would have ended."""
    for attempt, ttl in enumerate(PATIENCE):
        service = f"leases-{attempt}"
        watch = disco.watch(service)
        assert next_of(watch) == ("synced", None)
        held = disco.register(service, id="held", ttl=ttl)
        disco.register(service, id="alone", ttl=ttl, hold=False)
        events = [next(watch) for _ in range(3)]
        lapsed = [it.before.id for it in events if it.before is not None]
        if "held" not in lapsed:
            with suppress(NoInstance):  # a later renewal may be late, too
                assert held.renew().id == "held"
                break
    else:
        pytest.fail("the held lease has lapsed")

    assert [(it.kind, it.cause) for it in events] == [
        ("added", "registered"),
        ("added", "registered"),
        ("removed", "lease-expired"),
    ]
    assert lapsed == ["alone"]
    assert held.lost is None


def test_the_end_of_another_process_ends_what_is_bound_to_it(
    disco: Disco, sleeper: subprocess.Popen[bytes]
) -> None:
    watch = disco.watch("bound")
    assert next_of(watch)[0] == "synced"
    disco.register("bound", pid=sleeper.pid)
    assert next_of(watch)[0] == "added"

    sleeper.kill()

    assert next(watch).kind == "removed"


def test_an_id_of_another_living_process_is_a_conflict(
    disco: Disco, sleeper: subprocess.Popen[bytes]
) -> None:
    taken = disco.register("taken", id="x", pid=sleeper.pid)

    with pytest.raises(Conflict, match=str(sleeper.pid)):
        disco.register("taken", id="x")

    with pytest.raises(Conflict, match=str(sleeper.pid)):
        disco.may_register(Spec("taken", id="x"))
    disco.may_register(Spec("taken", id="free"))
    assert [it.id for it in disco.list("taken")] == ["x"]

    assert disco.register("taken", id="x", replace=True).instance.lifetime.pid == os.getpid()
    assert taken.instance.lifetime.pid == os.getpid()


def test_a_process_that_does_not_live_is_none(
    disco: Disco, sleeper: subprocess.Popen[bytes]
) -> None:
    sleeper.kill()
    sleeper.wait()

    with pytest.raises(NoInstance, match=str(sleeper.pid)):
        disco.register("dead", pid=sleeper.pid)


@pytest.mark.parametrize("total", [1_000, pytest.param(10_000, marks=pytest.mark.soak)])
def test_thousands_are_registered_in_order(small: Disco, total: int) -> None:
    burst = small.watch("bulk")
    assert next(burst).kind == "synced"
    specs = [Spec("bulk", port=1 + n, id=str(n)) for n in range(total)]
    specs[500] = Spec("bulk", port=70_000, id="bad")

    results = small.register_many(specs)

    assert isinstance(results[500], InvalidRequest)
    ids = [it.instance.id for it in results if not isinstance(it, DiscoError)]
    assert ids == [str(n) for n in range(total) if n != 500]
    assert len(small.list("bulk")) == total - 1
    with small.watch("bulk") as watch:
        kinds = [next(watch).kind for _ in range(total)]
    assert kinds == ["added"] * (total - 1) + ["synced"]
    seen = [next(burst).kind for _ in range(total - 1)]  # more than its first credit
    assert seen == ["added"] * (total - 1)


def test_threads_share_a_client(disco: Disco) -> None:
    def life(number: int) -> list[int | None]:
        ports = []
        with disco.register("threads", id=str(number), port=number + 1) as it:
            ports.append(disco.get(f"threads/{number}").port)
            it.update(port=number + 1000)
            ports.append(disco.get(f"threads/{number}").port)
        return ports

    with ThreadPoolExecutor(16) as threads:
        ports = list(threads.map(life, range(200)))

    assert ports == [[n + 1, n + 1000] for n in range(200)]
    assert disco.list("threads") == []


def test_threads_of_one_handle_do_not_undo_each_other(disco: Disco) -> None:
    it = disco.register("handles", id="x")

    with ThreadPoolExecutor(8) as threads:
        list(threads.map(lambda n: it.update(set={f"k{n}": str(n)}), range(40)))

    assert dict(it.instance.meta) == {f"k{n}": str(n) for n in range(40)}
    assert dict(disco.get("handles/x").meta) == dict(it.instance.meta)


# -- watches ---------------------------------------------------------------------------------------


def test_a_watch_shows_only_its_services(disco: Disco) -> None:
    disco.register("seen", id="1")
    watch = disco.watch("seen", "seen-too")
    shown = [next(watch) for _ in range(2)]
    disco.register("unseen", id="2")
    disco.register("seen-too", id="3")
    shown.append(next(watch))

    assert [(it.kind, it.instance and it.instance.id) for it in shown] == [
        ("added", "1"),
        ("synced", None),
        ("added", "3"),
    ]


@pytest.mark.parametrize("connect", ["threads"], indirect=True)  # the work is the agent's
def test_a_slow_watcher_sees_the_last_of_many_changes(small: Disco) -> None:
    """More than the agent holds back for it: it gets the present, and sees the differences."""
    it = small.register("sleepy", id="x", meta={"n": "0"})
    watch = small.watch("sleepy")
    assert [next_of(watch)[0] for _ in range(2)] == ["added", "synced"]

    many = 2 * ROOM
    small.register_many([Spec("sleepy", id="x", meta={"n": str(n)}) for n in range(many)])
    it.update(meta={"n": "end"})

    count = 0
    meta: dict[str, str] = {}
    while meta != {"n": "end"}:
        event = next(watch)
        assert event.kind == "updated"
        assert event.before is not None
        assert event.instance is not None
        assert event.before.meta != event.instance.meta
        meta = dict(event.instance.meta)
        count += 1
    assert count < many


def test_a_watch_may_be_closed_while_it_waits(disco: Disco) -> None:
    watch = disco.watch("nothing")
    assert next(watch).kind == "synced"
    closer = threading.Timer(0.05, watch.close)
    closer.start()

    assert list(watch) == []
    closer.join()


def test_a_wrong_watch_is_refused(disco: Disco) -> None:
    watch = disco.watch("no name")

    with pytest.raises(InvalidRequest, match="services"):
        next(watch)
    assert watch.closed
    with pytest.raises(FilterError):
        disco.watch(filter="port >")


def test_watches_of_filters_and_topics(disco: Disco) -> None:
    sifted = disco.watch("sifted", filter="port > 1")
    topics = disco.watch_presence("sifted")
    both = disco.watch_mixed(["sifted"], ["sifted"])
    for watch in (sifted, topics, both):
        assert next(watch).kind == "synced"
    web = disco.register("sifted", port=1)
    web.update(port=2)
    disco.track("sifted", "alice")

    assert next_of(sifted) == ("added", "updated")
    assert next(topics).key == "alice"
    assert [next(both).kind for _ in range(3)] == ["added", "updated", "added"]


def test_a_watch_goes_on_from_a_token(disco: Disco) -> None:
    web = disco.register("tokens", port=1)
    with disco.watch("tokens") as watch:
        token = [next(watch) for _ in range(2)][-1].token
    web.update(port=2)
    web.close()

    with disco.watch("tokens", from_token=token) as missed:
        assert [next(missed).kind for _ in range(3)] == ["updated", "removed", "synced"]


# -- the mesh --------------------------------------------------------------------------------------


def test_agents_join_and_leave(disco: Disco, agent: AgentProcess, connect: Connect) -> None:
    with scratch_directory() as directory:
        name = directory.name  # an earlier node of the same name could have a higher incarnation
        second = start_agent(directory, name)
        with second, connect(second.socket, timeout=DEADLINE) as other:
            free = "127.0.0.1:1"
            results = other.join([agent.bind, free])
            assert [(it["address"], it["ok"]) for it in results] == [
                (agent.bind, True),
                (free, False),
            ]
            wait_until(lambda: {"a", name} <= {it.node for it in disco.members()})
            watch = other.watch("meshed")
            assert next(watch).kind == "synced"
            meshed = disco.register("meshed", id="x").instance
            seen = next(watch).instance
            assert seen is not None
            assert (seen.name, seen.ref) == (meshed.name, meshed.ref)

            other.leave()
            assert second.wait() == 0
        wait_until(lambda: {it.node: it.state for it in disco.members()}.get(name) == "left")


def test_errors_have_their_kind(disco: Disco) -> None:
    with pytest.raises(DiscoError) as caught:
        disco.get("nobody")

    assert type(caught.value) is NoInstance
    assert caught.value.code == 1


def test_a_longest_time_is_a_text_or_seconds(disco: Disco) -> None:
    """Each method takes both, as a TTL and the client's own timeout do."""
    assert disco.status(ready="5s")["ready"]
    assert disco.converged(wait="5s")["converged"]
    assert disco.wait_seen(1, timeout="5s")["missing"] == []
    with disco.watch("nobody", timeout="10ms") as watch, pytest.raises(TimeoutExpired):
        list(watch)


@pytest.mark.parametrize(
    ("field", "ask"),
    [
        ("ready", lambda disco: disco.status(ready="soon")),
        ("wait", lambda disco: disco.converged(wait=[5])),
        ("timeout", lambda disco: disco.wait_seen(timeout="5")),
        ("timeout", lambda disco: disco.watch("web", timeout="x" * 999)),
        ("filter", lambda disco: disco.watch("web", filter=b"port > 1")),
        ("prefer", lambda disco: disco.resolve("web", prefer="zone=a")),
    ],
    ids=["status", "converged", "wait_seen", "watch", "filter", "resolve"],
)
def test_a_value_of_a_wrong_type(disco: Disco, field: str, ask: Any) -> None:
    with pytest.raises(InvalidRequest, match=f"^{field}: ") as refused:
        ask(disco)
    assert refused.value.field == field
    assert len(refused.value.message) < 200


def test_the_socket_may_be_a_path(agent: AgentProcess, connect: Connect) -> None:
    with connect(Path(agent.socket), timeout=30) as disco:
        assert disco.list("none-of-this-name") == []

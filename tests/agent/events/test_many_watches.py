"""Many watches of one topic each: how many a client may have, and what their resumption costs."""

import asyncio
import resource

import pytest

from discoagent.agent.events import event_log, log_store
from discoagent.agent.events.log_reader import Wanted
from discoagent.agent.local_api.queries import Scope
from discoagent.aio import AsyncDisco
from discoagent.errors import InvalidRequest
from discoagent.store import database
from discoagent.store.rows import Bounds
from tests.agent.events.test_log_reader import record, story
from tests.agent.events.token_world import NODES, meta, quiet
from tests.agent.harness import scratch_directory, start_agent
from tests.agent.local_world import in_world
from tests.core.vocabulary import calls_of, entry
from tests.waiting import DEADLINE

pytestmark = [pytest.mark.thorough, pytest.mark.usefixtures("patience")]


@pytest.fixture(autouse=True)
def calm(monkeypatch):
    """Store all events, as if they had come slowly. `test_busy_tokens.py` has the other case."""
    monkeypatch.setattr(log_store, "STORED_PRESENCE_BURST", 1_000_000)


@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize("steps", [False, True])
def test_resuming_does_not_cost_watches_times_unrelated_events(world, monkeypatch, restart, steps):
    """Each watch has an older token than the one before it, and gets exactly its own event."""
    monkeypatch.setattr(event_log, "EVENTS_KEPT", 50)
    monkeypatch.setattr(log_store, "INDEXED_TOGETHER", 300)
    monkeypatch.setattr(log_store, "INDEX_SECONDS", 600.0)
    watchers = []
    for number in range(20):
        watchers.append(quiet(world, f"room{number}", steps=steps))
        world.put("a", meta(f"room{number}", number))
    world.put("a", *(meta("busy", number) for number in range(2_000)))
    for node in NODES:  # they share a loop, so the calls of a pending write would be counted too
        world.checkpoint(node)
    if restart:
        world.restart("a")
        world.checkpoint("a")
    unpacked = []
    unpack = database._events

    def counted(chunks):
        chunks = list(chunks)
        unpacked.extend(chunks)
        return unpack(chunks)

    monkeypatch.setattr(database, "_events", counted)

    world.go_on(watchers[-1], "a")
    first = len(unpacked)
    costs = [calls_of(lambda it=it: world.go_on(it, "a")) for it in reversed(watchers[:-1])]

    assert [it.told for it in watchers] == [[("added", str(number))] for number in range(20)]
    assert len(unpacked) - first <= len(costs), "at most a chunk for each"
    assert max(costs) < 2_000, "less than a call for each unrelated event"


def test_a_log_that_lacks_events_is_not_read_for_each_watch(world, monkeypatch):
    monkeypatch.setattr("discoagent.store.store.STALL_SECONDS", 2.0)  # for events that never come
    monkeypatch.setattr(event_log, "EVENTS_KEPT", 50)
    monkeypatch.setattr(log_store, "INDEX_SECONDS", 600.0)
    watchers = [quiet(world, f"room{number}") for number in range(10)]
    world.put("b", *(meta(f"room{number}", number) for number in range(500)))
    del world.histories["a"].unwritten[-100:]
    world.checkpoint("a")
    world.go_on(watchers[0], "a")
    monkeypatch.setattr(database, "_events", lambda *_: pytest.fail("read again"))

    for number, watcher in enumerate(watchers[1:], 1):
        world.go_on(watcher, "a")
        assert watcher.told == [("added", str(number))]


def test_a_user_at_the_limit_of_topic_watches_leaves_room_for_another() -> None:
    async def story(world) -> None:
        def watch(number: int, uid: int) -> None:
            world.watches.open(b"w", number, Scope(None, frozenset({f"user:{number}"})), uid=uid)

        for number in range(50_000):
            watch(number, uid=7)
        with pytest.raises(InvalidRequest, match="uid 7 has 50000 watches of one topic, the max"):
            watch(50_000, uid=7)
        watch(50_000, uid=8)
        world.watches.open(b"v", 1, Scope(), uid=7)

    in_world(story)


@pytest.fixture
def usual_files():
    """Lower the limit of open files to the usual one."""
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (1_024, before[1]))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, before)


@pytest.mark.usefixtures("usual_files")
@pytest.mark.timeout(4 * DEADLINE)
async def test_five_thousand_watches_of_one_client():
    """They go on after a restart of the agent, and their user can still watch services."""
    topics = [f"room:{number}" for number in range(5_000)]
    with scratch_directory() as directory, start_agent(directory) as agent:
        resource.prlimit(agent.pid, resource.RLIMIT_NOFILE, (1_024, 1_024))
        async with AsyncDisco(agent.socket) as disco:
            watches = [disco.watch_presence(topic) for topic in topics]
            assert {it.kind for it in await asyncio.gather(*map(anext, watches))} == {"synced"}
            assert (await anext(disco.watch("web"))).kind == "synced"
            agent.stop()
            with start_agent(directory) as again, again.raw() as asker:
                for topic in topics:
                    asker.send("track", topic=topic, key="alice")
                events = await asyncio.gather(*map(anext, watches))
    assert [(it.kind, it.topic) for it in events] == [("added", topic) for topic in topics]


@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize("burst", [300, 100_000])
def test_metas_do_not_push_instances_out_of_the_log(world, monkeypatch, restart, burst):
    """A watch of services resumes exactly; one of topics, whose events are gone, gets a reset."""
    monkeypatch.setattr(event_log, "EVENTS_KEPT", 50)
    monkeypatch.setattr(log_store, "INDEXED_TOGETHER", 170)
    monkeypatch.setattr(database, "EVENTS_SLACK", 100)
    monkeypatch.setattr("discoagent.store.rows.EVENTS_WAITING", burst)
    world.stores["a"]._db.log._bounds = Bounds(rows=200)
    services, topics = world.watch("a"), quiet(world, "room")
    services.at = None
    for part in range(3):
        world.put("b", entry(f"svc{part}"))
        world.put("b", *(meta("room", 500 * part + number) for number in range(500)))
        world.checkpoint("a")
    world.restart("b")
    world.checkpoint("a")
    stored = list(world.stores["a"].logged(1, 0))
    if restart:
        world.restart("a")

    world.go_on(services, "a")
    world.go_on(topics, "a")

    history = record(world, "a").history(Wanted(id="svc0"), None, include_existing=True)
    assert story(history.events)[0] == ("added", "svc0", "registered")
    assert len(stored) < 400
    assert (services.told[:3], services.resets) == ([("added", f"svc{n}") for n in range(3)], [])
    assert "b" in topics.resets

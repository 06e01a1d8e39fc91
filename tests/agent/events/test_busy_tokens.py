"""Topic watches that resume in a busy cluster, whose presence events are stored thinned."""

import random
from contextlib import closing
from dataclasses import replace

import pytest

from discoagent.agent.events import event_log, log_store, resume
from discoagent.agent.events.allowance import Allowance
from discoagent.agent.local_api.queries import Scope
from discoagent.core.replica import Replica
from tests.agent.events.token_world import meta, quiet, three
from tests.core.vocabulary import DEREGISTERED, entry
from tests.soak import in_soak

pytestmark = pytest.mark.thorough

PEERS = "bcd"
KEPT = 20
ROOM = frozenset({"room"})


@pytest.fixture
def world(tmp_path, monkeypatch, patience):
    monkeypatch.setattr(event_log, "EVENTS_KEPT", KEPT)
    monkeypatch.setattr(log_store, "STORED_PRESENCE_BURST", 0)
    monkeypatch.setattr(log_store, "INDEX_SECONDS", 600.0)
    with closing(three(tmp_path)) as world:
        world.begin("d", "a")
        yield world


def crowd(world, count, node="b"):
    """Let users join another topic, and commit the log of agent a."""
    clock = world.running[node].own.clock
    world.put(node, *(meta("lobby", clock + number) for number in range(count)))
    world.checkpoint("a")


def leave(world, node, number):
    key = meta("room", number).key
    world.run(node, world.running[node].withdraw(key, DEREGISTERED, world.now))


def restart_among(world, changing, *, killed=False):
    world.end("a", killed=killed)
    for node in changing:
        world.put(node, meta("other", world.running[node].own.clock))
    world.begin("a", *PEERS)


def test_the_allowance_admits_its_rate_and_nothing_of_a_higher_one():
    allowance = Allowance(10, 500)
    assert allowance.spend(500, 0)
    assert all(allowance.spend(10, second) for second in range(1, 100))
    assert not any(allowance.spend(11, second) for second in range(100, 200))
    assert not allowance.spend(501, 1_000)
    assert not allowance.spend(1_000_000, 1_000)
    assert allowance.spend(10, 1_001)


@pytest.mark.quick
@pytest.mark.parametrize("killed", [False, True])
def test_only_a_clean_stop_stores_the_events_in_memory(world, killed):
    crowd(world, 2 * KEPT)
    watcher = quiet(world, "room")
    world.put("b", meta("room", 1), entry("web"))
    leave(world, "b", 1)
    crowd(world, 5)
    world.restart("a", killed=killed)

    world.go_on(watcher, "a")

    exact = ([("added", "1"), ("removed", "1")], [])
    assert (watcher.told, watcher.resets) == (([], ["b"]) if killed else exact)
    stored = world.stores["a"].events_after(1, 0, metas=False)
    assert [it.event.entry.id for it in stored if not it.of_meta] == ["of-a", "of-b", "of-c", "web"]


@pytest.mark.parametrize("killed", [False, True])
@pytest.mark.parametrize("evicted", [False, True])
def test_a_running_watch_gets_one_reset_and_each_change_since(world, killed, evicted):
    world.put("b", meta("room", 1))
    watcher = quiet(world, "room", steps=True)
    restart_among(world, PEERS, killed=killed)
    crowd(world, 2 * KEPT if evicted else 1)
    world.put("c", meta("room", 2))
    leave(world, "b", 1)
    leave(world, "c", 2)

    world.go_on(watcher, "a")

    assert watcher.resets == [None]
    assert watcher.told == [("added", "1"), ("added", "2"), ("removed", "1"), ("removed", "2")]


@pytest.mark.parametrize("at", "ab")
def test_a_change_after_the_reset_has_an_exact_token(world, at):
    watcher = quiet(world, "room", steps=True)
    restart_among(world, PEERS)
    crowd(world, 1, "a")
    world.put("c", meta("room", 1), meta("room", 2))
    watcher.enough = 1
    world.go_on(watcher, "a")
    watcher.enough, watcher.steps = None, False

    world.go_on(watcher, at)

    assert (watcher.told, watcher.resets) == ([("added", "2")], [])


def test_a_token_claims_no_position_that_has_left_memory(world):
    watcher = quiet(world, "room", steps=True)
    restart_among(world, PEERS)
    world.put("b", meta("room", 1))
    crowd(world, 2 * KEPT, "d")
    world.put("c", meta("room", 2))
    watcher.enough = 2
    world.go_on(watcher, "a")
    watcher.enough, watcher.steps = None, False

    world.go_on(watcher, "b")

    assert watcher.resets == [None]


@pytest.mark.parametrize(
    ("scope", "steps", "changing"),
    [
        (Scope(None, ROOM), True, "bc"),
        (Scope(None, ROOM), False, PEERS),
        (Scope(topics=ROOM), True, PEERS),
    ],
    ids=["two nodes", "saved token", "with services"],
)
def test_other_watches_get_a_reset_for_each_node(world, scope, steps, changing):
    watcher = world.watch("a", scope)
    watcher.steps = steps
    restart_among(world, changing)

    world.go_on(watcher, "a")

    assert watcher.resets == list(changing)


def test_a_removal_that_the_watch_has_seen_is_not_replayed():
    """The restarted agent has synced with a lagging peer, so it logs the removal again."""
    with closing(three()) as world:
        world.put("b", meta("room", 1))
        leave(world, "b", 1)
        world.put("b", meta("room", 1))
        seen = world.histories["a"].positions
        world.put("b", meta("room", 2))
        *_, rejoin, news = events = world.histories["a"].tail
    assert resume._unseen(events, seen) == ([news], rejoin.number)


def test_a_token_within_memory_is_exact_after_an_earlier_resumption(world):
    world.go_on(quiet(world, "room"), "a")
    crowd(world, 2 * KEPT)
    watcher = quiet(world, "room", steps=True)
    for node in PEERS:
        world.put(node, meta("room", 1))

    world.go_on(watcher, "a")

    assert (watcher.told, watcher.resets) == ([("added", "1")] * 3, [])


def test_ring_walks_are_bounded_for_all_watches_together(world, monkeypatch):
    monkeypatch.setattr(resume, "RING_WALK_BURST", 250)
    monkeypatch.setattr(resume, "RING_WALK_RATE", 1e-6)
    watchers = [quiet(world, "room") for _ in range(10)]
    world.put("b", meta("room", 1))
    crowd(world, 100)
    walks, walk = [], Replica.steps_since
    monkeypatch.setattr(Replica, "steps_since", lambda *it: walks.append(it) or walk(*it))

    for watcher in watchers:
        world.go_on(watcher, "a")

    assert [it.resets for it in watchers] == [[]] * 2 + [[None]] * 8
    assert len(walks) == 2


def test_the_file_is_not_read_for_each_token_beyond_memory(world, monkeypatch):
    watchers = []
    for number in range(100):
        watchers.append(quiet(world, "room"))
        world.put("b", meta("lobby", -number))
    crowd(world, KEPT)
    store = world.stores["a"]
    reads, read = [], store.events_after
    monkeypatch.setattr(store, "events_after", lambda *a, **k: reads.append(a) or read(*a, **k))

    for watcher in watchers:
        world.go_on(watcher, "a")

    assert 0 < len(reads) < 10


@pytest.mark.parametrize("seed", [0, 1, *map(in_soak, range(2, 60))])
def test_every_token_leads_to_the_right_list(world, seed):
    """`go_on` compares the list, and a watcher refuses an event that contradicts its rows."""
    rng = random.Random(seed)
    watchers = [quiet(world, "room", steps=bool(number % 2)) for number in range(4)]
    for step in range(150):
        node, number, draw = rng.choice("abcd"), rng.randrange(3), rng.random()
        if draw < 0.35:
            world.put(node, replace(meta("room", number), body=b"%d" % step))
        elif draw < 0.55:
            if world.running[node].own.get(meta("room", number).key):
                leave(world, node, number)
        elif draw < 0.65:
            crowd(world, rng.randrange(1, KEPT), node)
        elif draw < 0.72:
            restart_among(world, PEERS[rng.randrange(2) :], killed=rng.random() < 0.5)
        elif draw < 0.74:
            world.restart(node)
        else:
            watcher = rng.choice(watchers)
            watcher.enough = rng.choice([None, None, rng.randrange(1, 12)])
            world.go_on(watcher, rng.choice("aaab"))
            watcher.at = None

"""A lookup by key and the count of a topic agree with the whole list."""

import random
import signal
from itertools import chain

import pytest

from discoagent import Disco, InvalidRequest
from discoagent.agent.local_api import presence_index
from discoagent.agent.local_api.presence_index import PresenceIndex
from discoagent.aio import AsyncDisco
from discoagent.core import index
from discoagent.model.presence import Tracked
from tests.agent.harness import Cluster
from tests.agent.local_world import in_world
from tests.agent.metas import track_many
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

KEYS = [*map(str, range(10)), "zoë", "k" * 128]


def change(rng, ask, ids):
    """Make a random join, update or leave. `ask` returns the meta."""
    operation = rng.choice(["track", "retrack", "untrack"])
    if operation == "track" or not ids:
        ids.append(ask("track", topic="room", key=rng.choice(KEYS)).id)
    elif operation == "retrack":
        ask("retrack", topic="room", id=rng.choice(ids), meta={"n": rng.random()})
    else:
        ask("untrack", topic="room", id=ids.pop(rng.randrange(len(ids))))


@pytest.fixture
def small_topics(monkeypatch):
    monkeypatch.setattr(presence_index, "INDEXED_METAS_MIN", 10)
    monkeypatch.setattr(index, "PART_ENTRIES", 3)
    monkeypatch.setattr(presence_index, "PART_ENTRIES", 12)


@pytest.mark.quick
@pytest.mark.parametrize("seed", range(5))
def test_changes_while_the_index_is_built(small_topics, seed):
    async def story(world):
        rng, indexes = random.Random(seed), PresenceIndex(world.driver, world.queries.rows)
        ids = [world.ask("track", topic="room", key=rng.choice(KEYS)).id for _ in range(30)]
        next(indexes.metas("room", "0"))  # its client goes away
        slices = 0
        for _ in indexes.topics(["room"]):
            slices += 1
            for _ in range(5):
                change(rng, world.ask, ids)
        world.ask("register", service="room")

        assert slices == 11  # the scan also passes the member record
        whole = list(chain(*world.queries.metas("room")))
        for key in KEYS:
            expected = [it for it in whole if Tracked.from_row(it).key == key]
            assert list(chain(*indexes.metas("room", key))) == expected
            assert list(chain(*world.queries.metas("room", key))) == expected
        assert list(indexes.topics(["room", "empty"]))[-1] == list(world.queries.topics())[-1]

    in_world(story)


def test_only_a_large_topic_in_use_keeps_its_index(small_topics, monkeypatch):
    async def story(world):
        indexes = PresenceIndex(world.driver, world.queries.rows)
        for topic in ["large"] * 10 + ["small"] * 9:
            world.ask("track", topic=topic, key="a")
        assert list(indexes.topics(["small", "large"]))[-1] == [("large", 1, 10), ("small", 1, 9)]

        indexes.drop_idle()
        assert list(indexes._topics) == ["large"]
        monkeypatch.setattr(presence_index, "IDLE_SECONDS", 0)
        indexes.drop_idle()
        assert not indexes._topics

    in_world(story)


@pytest.mark.quick
async def test_the_first_request_of_a_client_gets_only_its_key(monkeypatch):
    with (
        Cluster("a") as cluster,
        cluster["a"].raw() as raw,
        Disco(cluster["a"].socket, timeout=DEADLINE) as disco,
    ):
        alice, _ = track_many(raw, "room", ["alice", "bob"])
        rows, from_row = [], Tracked.from_row
        monkeypatch.setattr(Tracked, "from_row", lambda row: rows.append(row) or from_row(row))

        assert disco.presence("room", key="alice") == {"alice": [alice.shown]}
        async with AsyncDisco(cluster["a"].socket, timeout=DEADLINE) as other:
            assert await other.tracked("room", key="alice") == [alice]
        assert len(rows) == 2
        with pytest.raises(InvalidRequest, match="key: needs a topic"):
            disco.presence(key="alice")
        for call in (disco.presence, disco.track):
            with pytest.raises(InvalidRequest, match="key: must be a string, not 42"):
                call("room", key=42)
            with pytest.raises(InvalidRequest, match="topic: must be a string, not 7"):
                call(7, key="alice")


@pytest.mark.release_only
def test_random_changes_a_lost_host_and_restarts():
    rng = random.Random(1)
    with (
        Cluster("a", "b", settings={"timing.restart_grace": "5s"}) as cluster,
        Disco(cluster["a"].socket, timeout=DEADLINE) as disco,
    ):
        ids = {}
        for node in "ab":
            with cluster[node].raw() as raw:
                ids[node] = [it.id for it in track_many(raw, "room", rng.choices(KEYS, k=300))]

        def change_and_compare(nodes):
            for node in nodes:
                with cluster[node].raw() as raw:

                    def ask(operation, raw=raw, **arguments):
                        return Tracked.from_row(raw.ask(operation, **arguments)["row"])

                    for _ in range(100):
                        change(rng, ask, ids[node])
                    ids[node].append(ask("track", topic="room", key="last").id)
            expected = {(node, it) for node in nodes for it in ids[node]}
            wait_until(lambda: {(it.node, it.id) for it in disco.tracked("room")} == expected)
            whole = disco.presence("room")
            for key, metas in whole.items():
                assert disco.presence("room", key=key) == {key: metas}
            assert disco.presence("room", key="absent") == {}
            counts = {"topic": "room", "keys": len(whole), "metas": len(expected)}
            assert disco.topics("room", "empty") == disco.topics() == [counts]

        change_and_compare("ab")
        change_and_compare("ab")
        cluster["b"].signal(signal.SIGSTOP)  # for a, the same as a partition
        change_and_compare("a")
        cluster["b"].signal(signal.SIGCONT)
        change_and_compare("ab")
        for node in "ba":
            cluster[node].stop(signal.SIGKILL)
            cluster.start(node)
            change_and_compare("ab")

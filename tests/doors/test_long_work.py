"""What a door does in slices, or from an index, equals the plain computation."""

import asyncio
import json
import random

import pytest

from discoagent.client.lookups import LookupBatch
from discoagent.client.prometheus import targets
from discoagent.doors import instances
from discoagent.doors.http import answers
from discoagent.doors.http.consul.own_index import OwnIndex
from discoagent.doors.http.targets import TargetDiscovery
from discoagent.doors.tags import Tags
from discoagent.doors.xds import messages
from discoagent.doors.xds.catalog import NO_SERVICE, Catalog
from discoagent.doors.xds.retention import Retention
from discoagent.doors.xds.session import Session
from discoagent.model.instance import Instance
from discoagent.system import slices
from tests.doors.http.test_whole_lists import CHANGES, NODES, Door, change_an_instance, remove_some
from tests.doors.xds.ads import Response

pytestmark = pytest.mark.thorough

TAGS = ("a", "A", "ab", "b.a", "a.b.c", "İ", "ΑΣ")
VALUES = ([], {}, [{"a": [1, {}], "b": "é,\n"}, [], 1], {"a": [{"b": None}] * 2_000}, "text")


@pytest.fixture(autouse=True)
def short_turns(monkeypatch):
    monkeypatch.setattr(slices, "SLICE_SECONDS", -1)


def plain(door):
    """Return all instances as a door shows them, without its caches."""
    held = door.follower._held
    return [Instance.from_row(held._shown(held.rows[it])) for it in sorted(held.rows)]


async def amid_changes(door, chance, work, changes=CHANGES):
    """Start some work, and change the catalog between its slices."""
    task = asyncio.ensure_future(work)
    for _ in range(chance.randint(1, 3)):
        await asyncio.sleep(0)
        chance.choice(changes)(door, chance)
    return await task


def test_the_index_of_tags():
    chance = random.Random(1)
    for _ in range(200):
        tagged = [chance.sample(TAGS, chance.randrange(4)) for _ in range(chance.randrange(6))]
        lower, index = [[it.lower() for it in tags] for tags in tagged], Tags(tagged)
        for tag in (*map(str.lower, TAGS), "", "b", "c", "b.c", "a\nab", "\n"):
            assert index.places(tag) == [at for at, it in enumerate(lower) if tag in it]
            assert index.has_longer(tag) == any(
                it.endswith(f".{tag}") for tags in lower for it in tags
            )


@pytest.mark.parametrize("value", VALUES)
async def test_long_and_indented_answers(value):
    body = answers.answer(value).body

    pretty = json.dumps(value, indent=4, ensure_ascii=False) + "\n"
    assert await answers.indented(body) == pretty.encode()
    if isinstance(value, list):
        assert (await answers.long_answer(value)).body == body


@pytest.mark.parametrize("room", [2, instances.UNPACKED_MAX])
async def test_instances_within_the_cache_and_beyond(room, monkeypatch):
    monkeypatch.setattr(instances, "UNPACKED_MAX", room)
    chance, door = random.Random(room), Door()
    follower = door.follower
    for _ in range(100):
        await amid_changes(door, chance, answers.unpacked(follower, ["web"]))
        expected, node = plain(door), chance.choice(NODES)
        names = chance.choice([(), ("web",), ("web", "db", "none")])
        of_services, of_node = await answers.unpacked(follower, names), follower.of_node(node)
        chance.choice(CHANGES)(door, chance)  # they are of the moment before

        assert list(of_services) == [it for it in expected if not names or it.service in names]
        assert list(of_node) == [it for it in expected if it.node == node]


async def test_the_targets_of_prometheus():
    chance, door = random.Random(1), Door()
    discovery = TargetDiscovery(door.follower, door.lists)
    for _ in range(100):
        await amid_changes(door, chance, discovery._list_targets([], set()))

        expected = answers.answer(targets(plain(door), door.follower.members))
        assert (await discovery._list_targets([], set())).body == expected.body


async def test_the_index_of_own_ids():
    chance, door = random.Random(1), Door()
    for _ in range(100):
        index = OwnIndex(door.follower)
        await amid_changes(door, chance, index.prepare(), [*[change_an_instance] * 5, remove_some])

        own = [it for it in plain(door) if it.node == "a"]
        assert index.with_check_id("beat") == [it for it in own if it.checks]


def test_the_endpoints_of_xds():
    """A response is gathered over several slices, between which services change."""
    chance, door, known = random.Random(1), Door(), {}
    door.follower.status |= {"ready": False}
    retention = Retention(door.follower)
    retention.lost_rows = lambda _: []
    catalog = Catalog(retention)
    session, names = (
        Session(catalog, LookupBatch(), eject=False),
        frozenset({"web", "t.web", "db", "T.db", "x.db"}),
    )

    def turn():
        if (data := session.next_response(deadline=0)) is not None:
            response = Response.read(data)
            known.update({name: set(response.endpoints(name)) for name in response.resources})
            session.receive(messages.Request(messages.ENDPOINTS, names, "", response.nonce), 10**9)
        return data is not None or session.is_unfinished

    session.receive(messages.Request(messages.ENDPOINTS, names), 10**9)
    for _ in range(100):
        for _ in range(3):
            chance.choice([*[change_an_instance] * 5, remove_some])(door, chance)
            session.mark(catalog.update())
            turn()
        while turn():
            pass

        for name in names:
            tag, _, service = name.lower().rpartition(".")
            found = [it for it in plain(door) if it.service.lower() == service]
            found = [it for it in found if not tag or tag in it.tags]
            assert (catalog.find(name) is NO_SERVICE) == (not found)
            assert known[name] == {f"{it.address}:{it.port}" for it in found if it.usable}
    assert catalog._memory == sum(it.memory for it in catalog._cached.values())

"""The kept texts of lists of all instances: never outdated, made once, bounded, and dropped."""

import asyncio
import random
from types import SimpleNamespace

import pytest
from aiohttp.test_utils import make_mocked_request

from discoagent.doors.follower import Follower
from discoagent.doors.http import whole_lists
from discoagent.doors.http.answers import Query
from discoagent.doors.http.api import Api
from discoagent.doors.http.consul.health import RARE, STATES, Health
from discoagent.doors.http.consul.nodes import Nodes
from discoagent.doors.http.whole_lists import WholeList, WholeLists
from discoagent.model.instance import (
    Body,
    Event,
    Instance,
    Lifetime,
    Member,
    Mode,
    NodeHealth,
    Owner,
    pack_owner,
)
from discoagent.system import slices
from tests.agent.harness import scratch_directory
from tests.doors.door import Host
from tests.loop_time import skip
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

OWNER = pack_owner(Owner(0), None, ())
BODY = Body("127.0.0.1", 1, ("t",), {}, "passing", Lifetime("static"), 0, 0, (1, 1))
NODES = "abc"
EACH_SERVICE = "service=web&service=WEB&service=db"
KEPT_SELECTIONS = ("instances?tag=t&", "instances?tag=t&all&", "instances?filter=port>1&")
# Each list that is kept, and a selection of everything, which is made without kept texts.
TWINS = {
    **dict.fromkeys(("instances?", "instances?all&", *KEPT_SELECTIONS), EACH_SERVICE),
    **{f"health/state/{it}?": 'filter=Node!=""' for it in STATES},
}
SELECTIONS = (
    *("instances?tag=t", "instances?node=b", "instances?service=web", "instances?filter=port>1"),
    *("health/state/any?near=c", "health/state/any?node-meta=zone:1"),
    'health/state/any?filter=Node=="b"',
)


class Door:
    """The routes of lists, with a follower that the test fills."""

    def __init__(self):
        self.follower = follower = Follower(None, max_stale=1)
        follower._take_status({"node": "a"})
        follower._take(Event("synced", ""))
        follower._take_members([Member(it, 1, "127.0.0.1:1", "alive", 0, 0, 1, "") for it in NODES])
        self.lists = WholeLists(follower)
        self._api = Api(follower, None, SimpleNamespace(disco=None), self.lists)
        self._state = Health(follower, Nodes(follower), self.lists).routes()
        self._state = self._state["/v1/health/state/{state}"]

    def put(self, key, overlay="", **fields):
        before = self.follower.instance(*key)
        row = self.follower._held.rows.put((*key, overlay, OWNER, BODY._replace(**fields).pack()))
        self.follower._take(Event("updated", "", Instance.from_row(row), before))

    def remove(self, key):
        before = self.follower.instance(*key)
        self.follower._held.rows.pop(key)
        self.follower._take(Event("removed", "", None, before))

    def keys(self):
        return sorted(self.follower._held.rows)

    async def get(self, asked):
        state = asked.partition("?")[0].rpartition("/")[2]
        request = make_mocked_request("GET", f"/v1/{asked}", match_info={"state": state})
        if state == "instances":
            return (await self._api.instances(request)).body
        return (await self._state(request, Query(request))).body


def some_checks(chance):
    state = chance.choice(("passing", "warning", "critical"))
    return chance.choice(((), ({"kind": "ttl", "id": "beat", "state": state},)))


def change_an_instance(door, chance):
    maint = Mode("maint", chance.choice("xy"), None)
    door.put(
        (chance.choice(("web", "WEB", "db")), chance.choice("123"), chance.choice(NODES)),
        chance.choice(("", "", "", "suspect")),
        port=chance.randint(1, 3),
        tags=chance.choice(((), ("t",))),
        state=chance.choice(("passing", "passing", "warning", "critical", "maint")),
        checks=some_checks(chance),
        mode=chance.choice((None, None, maint)),
        node=NodeHealth(chance.choice((None, None, maint)), some_checks(chance)),
    )


def change_a_node(door, chance):
    field, values = chance.choice(
        [
            *[("state", ("alive", "suspect", "restarting", "down"))] * 3,
            ("address", ("127.0.0.1:1", "127.0.0.2:1")),
            ("labels", ({}, {"zone": "1"})),
            ("checks", [some_checks(chance)]),
            ("maint", (None, {"reason": "kernel", "until": None})),
        ]
    )
    members, place = list(door.follower.members), chance.randrange(len(NODES))
    members[place] = members[place]._replace(**{field: chance.choice(values)})
    door.follower._take_members(members)


def remove_some(door, chance):
    """Remove an instance, a service or a node; a reset of the watch arrives like that, too."""
    if keys := door.keys():
        chosen, part = chance.choice(keys), chance.choice((slice(3), slice(1), slice(2, 3)))
        for key in keys:
            if key[part] == chosen[part]:
                door.remove(key)


def rename_the_datacenter(door, chance):
    door.follower._configured = chance.choice(("east", "west"))
    door.follower._take_status({"node": "a"})


CHANGES = [*[change_an_instance] * 8, *[change_a_node] * 5, remove_some, rename_the_datacenter]


@pytest.mark.parametrize("room", [whole_lists.LISTS_BYTES_MAX, 8_000])
def test_kept_texts_equal_new_ones_under_random_changes(room, monkeypatch):
    """Changes also come while a list is made, and some requests are cancelled half way."""
    monkeypatch.setattr(whole_lists, "LISTS_BYTES_MAX", room)
    monkeypatch.setattr(slices, "SLICE_SECONDS", -1)
    chance, door, seen = random.Random(room), Door(), set()

    async def run():
        for _ in range(80):
            under_way = asyncio.create_task(door.get(chance.choice([*TWINS])))
            for _ in range(chance.randint(1, 3)):
                await asyncio.sleep(0)
                chance.choice(CHANGES)(door, chance)
            if chance.random() < 0.3:
                under_way.cancel()
            for asked in chance.sample([*TWINS], 3):
                kept = await door.get(asked)
                assert kept == await door.get(asked + TWINS[asked]), asked
                seen.add(kept)
            for state in RARE:  # a filter reads these from the kept list, too
                selected = await door.get(f"health/state/any?filter=Status=={state}")
                assert await door.get(f"health/state/{state}") == selected
            await asyncio.wait([under_way])
            assert 0 <= door.lists.size <= room

    asyncio.run(run())
    for word in (b'"suspect"', b'"restarting"', b"_node_maintenance", b"_service_maintenance"):
        assert any(word in it for it in seen)


@pytest.mark.parametrize("asked", SELECTIONS)
async def test_a_selection_is_not_answered_with_the_whole_list(asked):
    door = Door()
    door.put(("db", "1", "a"), tags=())
    door.put(("web", "1", "b"), port=2)

    assert await door.get(asked.partition("?")[0]) != await door.get(asked)


@pytest.mark.quick
async def test_only_what_has_changed_is_encoded_and_only_once(monkeypatch):
    monkeypatch.setattr(slices, "SLICE_SECONDS", -1)
    door, made = Door(), []
    listed = WholeList(door.lists, lambda it: made.append(it.name) or b"1")
    for key in (("web", "1", "a"), ("web", "2", "b"), ("db", "1", "a")):
        door.put(key)

    async def encoded():
        made.clear()
        await asyncio.gather(listed.array(), listed.array())
        return made

    assert await encoded() == ["db/1@a", "web/1@a", "web/2@b"]
    assert await encoded() == []
    door.put(("web", "1", "a"), port=2)
    assert await encoded() == ["web/1@a"]
    door.follower._held.overlay({"b": "suspect"})
    assert await encoded() == ["web/2@b"]


def test_only_some_selections_are_kept_and_only_what_they_select(monkeypatch):
    monkeypatch.setattr(whole_lists, "SELECTIONS_MAX", 1)
    door = Door()
    door.put(("web", "1", "a"))

    async def run():
        assert await door.get("instances?tag=other") == b"[]\n"
        assert b'"web"' in await door.get("instances?tag=t")
        assert door.lists.size == 0
        await skip(whole_lists.LISTS_SECONDS * 1.1)
        await door.get("instances?tag=t")
        assert door.lists.size > 0

    asyncio.run(run())


@pytest.mark.parametrize(
    "asked", ["instances", "instances?all", "instances?tag=t", "health/state/any"]
)
def test_texts_are_kept_while_somebody_asks(asked):
    door = Door()

    async def run():
        door.put(("web", "1", "a"))
        await door.get(asked)
        size = door.lists.size
        door.put(("db", "1", "a"))
        await door.get(asked)
        assert door.lists.size > size > 0
        door.remove(("db", "1", "a"))
        for _ in range(3):
            await door.get(asked)
            await skip(whole_lists.LISTS_SECONDS * 0.6)
            assert door.lists.size == size
        await skip(whole_lists.LISTS_SECONDS * 0.6)
        assert door.lists.size == 0

    asyncio.run(run())


def test_a_restart_of_the_agent():
    """One instance is changed after it, and the other is removed."""

    def lists_have(*ports):
        wait_until(lambda: [it["port"] for it in host.door.ask("/v1/instances").json] == [*ports])
        for asked, selection in TWINS.items():
            kept, new = (host.door.ask(f"/v1/{asked}{it}") for it in ("", selection))
            assert (kept.status, kept.body) == (200, new.body)

    with scratch_directory() as directory, Host(directory) as host:
        with host.agent.raw() as raw:
            raw.register("db", port=1, lifetime=["static"])
            raw.register("web", id="web", port=2, lifetime=["static"])
        lists_have(1, 2)
        host.restart_agent()
        with host.agent.raw() as raw:
            raw.register("web", id="web", port=3, lifetime=["static"])
        host.disco.deregister("db/db-1")
        lists_have(3)

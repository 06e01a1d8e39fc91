"""The work for Consul's queries beside many other instances, counted in calls, never in time."""

import asyncio
import json
import sys
from contextlib import contextmanager
from itertools import count, pairwise

import pytest
from aiohttp.test_utils import make_mocked_request

from discoagent.doors.follower import Follower
from discoagent.doors.http import answers
from discoagent.doors.http.answers import Query
from discoagent.doors.http.consul import catalog, lists, shapes
from discoagent.doors.http.consul.agent import Agent
from discoagent.doors.http.consul.catalog import Catalog
from discoagent.doors.http.consul.health import Health
from discoagent.doors.http.consul.nodes import Nodes
from discoagent.doors.http.consul.own_index import OwnIndex
from discoagent.model.instance import Body, Event, Instance, Lifetime, Member, Owner, pack_owner
from discoagent.system import slices
from tests.waiting import DEADLINE

pytestmark = pytest.mark.thorough

OWNER = pack_owner(Owner(0), None, ())


class Door:
    """The routes of the node `a` with a follower that the test fills; `b` has the others."""

    def __init__(self, others, *, synced=True):
        self.follower = follower = Follower(None, max_stale=1)
        follower.status = {"node": "a"}
        if synced:
            follower._take(Event("synced", ""))
        follower.members = [
            Member(it, 1, "127.0.0.1:1", "alive", 0, 0, 1, "", {"k": "v"}) for it in "ab"
        ]
        for number in range(others):
            self.put(f"other-{number % (others // 20)}", str(number), "b")
        self.put("web", "web", "a")
        nodes = Nodes(follower)
        agent = Agent(follower, nodes, OwnIndex(follower))
        subjects = agent, Catalog(follower, nodes), Health(follower, nodes)
        self._routes = {
            path.partition("/{")[0]: read for it in subjects for path, read in it.routes().items()
        }

    def put(self, service, instance_id, node, port=1, *, address="127.0.0.1", **fields):
        before = self.follower.instance(service, instance_id, node)
        body = Body(address, port, ("t",), {}, "passing", Lifetime("static"), 0, 0, (1, 1))
        body = body._replace(**fields)
        row = self.follower._held.rows.put((service, instance_id, node, "", OWNER, body.pack()))
        kind = "added" if before is None else "updated"
        self.follower._take(Event(kind, "", Instance.from_row(row), before))

    def remove(self, service, instance_id, node):
        before = self.follower.instance(service, instance_id, node)
        self.follower._held.rows.pop((service, instance_id, node))
        self.follower._take(Event("removed", "", None, before))

    def query(self, asked):
        """Return the coroutine that answers `ROUTE NAME?QUERY`."""
        route, _, name = asked.partition("?")[0].partition(" ")
        key = "state" if route.endswith("state") else "name"
        request = make_mocked_request(
            "GET", f"/v1/{asked.replace(' ', '/')}", match_info={key: name}
        )
        read = self._routes[f"/v1/{route}"]
        return read(request, Query(request))


@contextmanager
def counting():
    """Count the lines of the product that run."""
    lines = count()

    def trace(frame, *_):
        if not frame.f_globals["__name__"].startswith("discoagent."):
            return None
        next(lines)
        return trace

    former = sys.gettrace()
    sys.settrace(trace)
    try:
        yield lines
    finally:
        sys.settrace(former)


def assert_no_growth(work):
    few, many = (asyncio.run(work(Door(others))) for others in (200, 2_000))
    assert 0 < many <= 1.3 * few


@pytest.mark.parametrize(
    "asked",
    [
        *("agent/services", "agent/self", "agent/service web", "agent/health/service/name web"),
        *("health/service none", "health/service WEB?passing&near=_agent", "health/checks web"),
        *("catalog/service web?node-meta=k:v", "catalog/node a", "health/node a", "agent/checks"),
    ],
)
def test_one_service_or_node(asked, monkeypatch):
    monkeypatch.setattr("discoagent.doors.http.consul.agent.sees_output", lambda *_: False)

    async def work(door):
        answer = door.query(asked)
        with counting() as lines:
            await answer
        return next(lines)

    assert_no_growth(work)


def test_the_agent_counts_its_many_instances_without_a_walk():
    async def work(door):
        own = len(door.follower.names())
        for number in range(own):
            door.put("many", str(number), "a")
        await door.query("agent/self")
        door.remove("web", "web", "a")
        door.put("many", "0", "a", state="draining")  # which is shown as a further check
        answer = door.query("agent/self")
        with counting() as lines:
            stats = json.loads((await answer).body)["Stats"]["agent"]
        assert stats == {"services": str(own), "checks": str(own + 1)}
        return next(lines)

    assert_no_growth(work)


@pytest.mark.parametrize("selection", ["", "node-meta=k:v", "filter=ServicePort!=0"])
def test_a_change_while_a_client_waits_for_the_services(selection, monkeypatch):
    monkeypatch.setattr(slices, "SLICE_SECONDS", float("inf"))  # so that no work is left over

    async def work(door):
        first = await door.query(f"catalog/services?{selection}")
        waiting = asyncio.create_task(
            door.query(f"catalog/services?{selection}&index={first.as_of}")
        )
        await asyncio.sleep(0)
        with counting() as lines:
            door.put("other-1", "1", "b", port=2)
            door.put("other-1", "new", "b")
            assert (await waiting).as_of > first.as_of
        return next(lines)

    assert_no_growth(work)


@pytest.mark.parametrize(
    "asked",
    [
        "health/state any",
        "health/service many",
        "catalog/services",
        "catalog/node a",
        "agent/services",
    ],
)
def test_a_filter_lets_other_tasks_run(asked, monkeypatch):
    """If each tenth look ends a slice, none has more than a few of the rows."""
    ticks, rows, seen = count(), [], [0]
    monkeypatch.setattr(slices.TimeSlice, "is_over", lambda _: next(ticks) % 10 == 9)
    monkeypatch.setattr(lists.filters, "parse", lambda *_: rows.append)

    async def run():
        door = Door(0)
        for number in range(500):
            door.put("many", str(number), "a")
        answer = asyncio.create_task(door.query(f"{asked}?filter=any"))
        while not answer.done():
            await asyncio.sleep(0)
            seen.append(len(rows))

    asyncio.run(run())
    assert len(rows) >= 500
    assert max(after - before for before, after in pairwise(seen)) < 50


def test_a_change_while_more_selections_are_awaited_than_are_kept(monkeypatch):
    monkeypatch.setattr(slices, "SLICE_SECONDS", float("inf"))
    monkeypatch.setattr(catalog, "SELECTIONS_MAX", 1)

    async def work(door):
        waiting = []
        for port in (7, 8, 9):
            asked = f"catalog/services?filter=ServicePort!={port}"
            first = await door.query(asked)
            waiting.append(asyncio.create_task(door.query(f"{asked}&index={first.as_of}")))
            await asyncio.sleep(0)
        with counting() as lines:
            door.put("new", "new", "b")
            assert all(b'"new"' in it.body for it in await asyncio.gather(*waiting))
        return next(lines)

    assert asyncio.run(work(Door(2_000))) < 2_000  # less than a line for each instance


async def test_a_query_that_is_answered_again_does_not_block_again():
    door = Door(40)
    first = await door.query("health/service web")
    with answers.repeated():
        async with asyncio.timeout(DEADLINE):
            assert await door.query(f"health/service web?index={first.as_of}") == first


def test_an_instance_is_encoded_once_until_it_changes(monkeypatch):
    made, make = [], shapes.service_json
    monkeypatch.setattr(shapes, "service_json", lambda it, at: made.append(it.id) or make(it, at))

    async def run():
        door = Door(40)
        first = await door.query("health/service other-0")
        assert await door.query("health/service other-0") is first
        made.clear()
        door.put("other-0", "2", "b", port=7)
        assert b'"Port":7' in (await door.query("health/service other-0")).body

    asyncio.run(run())
    assert made == ["2"]


@pytest.mark.parametrize(("node", "many"), [("b", 40_000), ("a", 2_000)])
def test_finding_an_instance_for_a_write(node, many):
    def lines_beside(number):
        door = Door(0)
        index = OwnIndex(door.follower)
        for it in map(str, range(number)):
            door.put("web", it, node, checks=[{"kind": "ttl", "state": "passing", "id": it}])
        assert index.with_service_id("new") == []
        with counting() as lines:
            door.put("web", "new", "a", checks=[{"kind": "ttl", "state": "passing", "id": "beat"}])
            found = index.with_service_id("new") + index.with_check_id("beat")
            assert [it.id for it in found] == ["new", "new"]
        return next(lines)

    assert lines_beside(many) <= lines_beside(1)

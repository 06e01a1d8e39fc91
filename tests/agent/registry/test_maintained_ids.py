"""Maintenance belongs to an id and its user, and outlasts the process or the lease."""

import os
from contextlib import closing

import pytest

from discoagent.agent.registry import id_maintenance, maintenance
from discoagent.errors import InvalidRequest, NoInstance
from tests.agent.local_world import ME, ROOT, STRANGER, World, a_process, end
from tests.agent.registry.test_maintenance import drain, maint, of
from tests.waiting import DEADLINE

SHOP = {"service": "shop", "id": "one"}
LEASE, STATIC = {"lifetime": ["lease", 3_600_000]}, {"lifetime": ["static"]}
DAY_MS = 24 * 3_600_000


@pytest.fixture(autouse=True)
def no_periodic_look(monkeypatch):
    monkeypatch.setattr(maintenance, "LOOK_SECONDS", 2 * DEADLINE)


async def run_and_exit(world, *steps):
    """Register a process, apply functions of the world to it, and end it."""
    with a_process() as process:
        world.ask("register", **SHOP, lifetime=["process", process.pid])
        for step in steps:
            step(world)
        events = len(world.events)
        end(process)
        await world.event(events + 1)


def on(**arguments):
    return lambda world: maint(world, id="one", **arguments)


def absent_lease(world, asker=ME, **names):
    """Leave an id in maintenance without an instance."""
    made = world.ask("register", asker, **SHOP | names, **LEASE)
    maint(world, ROOT, id=made.name)
    world.ask("deregister", asker, id=made.name, own=True)


def absent(world):
    return sorted(key[2] for key in world.registry.maintenance.absent())


def next_state(world, asker=ME, **arguments):
    return world.ask("register", asker, **SHOP | LEASE | arguments).state


async def test_the_next_process_begins_in_maintenance():
    with closing(World()) as world:
        await run_and_exit(world, on(reason="sick"))
        assert absent(world) == ["one"]
        await run_and_exit(world)

        after = world.ask("register", **SHOP)
        assert (after.state, after.maint["reason"], absent(world)) == ("maint", "sick", [])
        assert {of(it.entry).state for it in world.events[1:] if it.entry} == {"maint"}
        assert maint(world, id="one", on=False)[0].state == "passing"


async def test_it_outlasts_a_lease_that_lapses():
    with closing(World()) as world:
        world.ask("register", **SHOP, lifetime=["lease", 100])
        maint(world, ROOT, id="one")
        await world.event(3)

        assert next_state(world) == "maint"


async def test_a_stop_that_deregisters_a_process_keeps_it():
    with closing(World()) as world, a_process() as process:
        world.ask("register", **SHOP, lifetime=["process", process.pid])
        maint(world, id="one")
        world.ask("deregister", id="one")

        assert next_state(world) == "maint"


@pytest.mark.parametrize("lifetime", [STATIC, LEASE])
async def test_deregistering_a_static_instance_or_a_lease_ends_it(lifetime):
    with closing(World()) as world:
        world.ask("register", **SHOP, **lifetime)
        maint(world, id="one")
        world.ask("deregister", id="one")

        assert next_state(world) == "passing"


async def test_a_drain_ends_with_its_process():
    with closing(World()) as world:
        await run_and_exit(world, lambda _: drain(world, id="one"))

        assert next_state(world) == "passing"


async def test_the_next_instance_keeps_the_end_but_not_the_drain():
    with closing(World()) as world:
        await run_and_exit(world, on(for_ms=DAY_MS), lambda _: drain(world, id="one"))
        assert next_state(world) == "maint"
        world.wall_ms += DAY_MS
        world.registry.maintenance._look()

        assert of(world.events[-1].entry).state == "passing"


@pytest.mark.parametrize(
    ("for_ms", "days", "state"), [(DAY_MS, 2, "passing"), (None, 6, "maint"), (None, 8, "passing")]
)
async def test_it_ends_while_the_id_is_absent(for_ms, days, state):
    with closing(World()) as world:
        world.ask("register", **SHOP, **LEASE)
        maint(world, ROOT, id="one", for_ms=for_ms)
        world.wall_ms += 0 if for_ms else 30 * DAY_MS  # the time with an instance does not count
        world.ask("deregister", id="one", own=True)
        world.wall_ms += days * DAY_MS

        assert absent(world) == ["one"] * (state == "maint")
        assert next_state(world) == state


@pytest.mark.parametrize("name", ["one", "shop", "shop/one", "shop/one@a"])
async def test_maint_off_ends_it_for_an_absent_id(name):
    with closing(World()) as world:
        absent_lease(world)

        assert maint(world, id=name, on=False) == []
        assert next_state(world) == "passing"


@pytest.mark.parametrize(("name", "asker"), [("one@b", ME), ("db/one", ME), ("one", STRANGER)])
async def test_maint_off_of_another_name_or_by_another_user_does_not(name, asker):
    with closing(World()) as world:
        absent_lease(world)

        with pytest.raises(NoInstance):
            maint(world, asker, id=name, on=False)
        maint(world, on=False, node_only=True)
        assert next_state(world) == "maint"


async def test_the_name_of_a_service_means_its_absent_ids_and_its_only_instance():
    with closing(World()) as world:
        absent_lease(world)
        next_state(world, id="two")
        assert [it.id for it in maint(world, id="shop", on=False)] == ["two"]
        assert absent(world) == []

        absent_lease(world)
        next_state(world, id="three")
        with pytest.raises(InvalidRequest, match="name one"):
            maint(world, id="shop", on=False)
        next_state(world, id="shop")
        assert [it.id for it in maint(world, id="shop", on=False)] == ["shop"]
        assert absent(world) == ["one"]


@pytest.mark.parametrize("is_replaced", [False, True])
async def test_a_process_that_sets_its_own_maintenance_speaks_only_for_itself(is_replaced):
    with closing(World()) as world:
        world.ask("register", **SHOP)
        maint(world, id="one")
        if not is_replaced:
            world.ask("deregister", id="one", own=True)

        assert next_state(world, replace=True) == "passing"
        assert not world.registry.local_state.maintained.by_user


@pytest.mark.parametrize(
    ("meta", "state"), [({}, "passing"), ({"via": "vpn"}, "passing"), ({"via": "http/7"}, "maint")]
)
async def test_so_does_the_holder_of_a_lease_but_not_the_http_door(meta, state):
    with closing(World()) as world:
        world.ask("register", ME._replace(pid=os.getppid()), **SHOP, **LEASE, meta=meta)
        world.ask("register", **SHOP, **LEASE, meta=meta)  # its successor
        maint(world, id="one")
        world.ask("deregister", id="one", own=True)

        assert next_state(world, meta=meta) == state


async def test_its_own_maintenance_does_not_shorten_that_of_an_operator():
    with closing(World()) as world:
        await run_and_exit(world, on(reason="sick"))
        world.ask("register", **SHOP)
        maint(world, id="one", reason="warming up", for_ms=100)

        after = of((await world.event(len(world.events) + 1)).entry)
        assert after.maint == {"reason": "sick", "until": None}


async def test_another_user_neither_inherits_nor_ends_it():
    with closing(World()) as world:
        absent_lease(world)
        assert next_state(world, STRANGER) == "passing"
        maint(world, STRANGER, id="one")
        maint(world, STRANGER, id="one", on=False)
        world.ask("deregister", STRANGER, id="one")

        assert next_state(world) == "maint"


@pytest.mark.parametrize(("via", "state"), [("http/7", "maint"), ("http/8", "passing")])
async def test_the_users_of_the_http_door_are_distinct(via, state):
    with closing(World()) as world:
        absent_lease(world, meta={"via": "http/7"})

        assert next_state(world, meta={"via": via}) == state


async def test_it_goes_with_an_instance_that_another_user_takes_over():
    with closing(World()) as world:
        next_state(world, STRANGER)
        maint(world, id="one")
        assert next_state(world, ROOT, replace=True) == "maint"
        world.ask("deregister", ROOT, id="one", own=True)
        assert next_state(world, STRANGER) == "passing"

        assert next_state(world, ROOT, replace=True) == "maint"


async def test_a_user_with_too_many_ids_is_refused_and_loses_none(monkeypatch):
    monkeypatch.setattr(id_maintenance, "IDS_MAX", 3, raising=False)
    with closing(World()) as world:
        for name in "ab":
            absent_lease(world, STRANGER, id=name)
        for name in "cd":
            world.ask("register", STRANGER, service="shop", id=name, **LEASE)
        maint(world, ROOT, id="c")

        with pytest.raises(InvalidRequest, match="has 3 ids in maintenance"):
            maint(world, ROOT, id="d")
        assert maint(world, ROOT, id="c", reason="another")[0].state == "maint"
        absent_lease(world)
        assert absent(world) == ["a", "b", "one"]
        maint(world, ROOT, id="a", on=False)
        assert maint(world, ROOT, id="d")[0].state == "maint"


async def test_the_end_of_the_nodes_maintenance_ends_drains_but_that_of_no_id():
    with closing(World()) as world:
        absent_lease(world)
        for name in ("sick", "drained"):
            world.ask("register", service="shop", id=name, **STATIC)
        maint(world, id="sick")
        drain(world, ROOT)
        maint(world, ROOT)

        after = maint(world, ROOT, on=False)

        assert {it.id: it.state for it in after} == {"sick": "maint", "drained": "passing"}
        assert next_state(world) == "maint"

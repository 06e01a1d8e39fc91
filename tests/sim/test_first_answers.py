"""The first question about the other datacenters, after a start and after a rest."""

from dataclasses import replace

import pytest

from discoagent.agent.remote import reports
from discoagent.core.limits import FIRST_WAIT
from discoagent.datacenters import limits
from discoagent.sim.datacenters.checks import RECOVERY
from discoagent.sim.datacenters.profile import WanProfile
from discoagent.sim.datacenters.world import Datacenters

pytestmark = pytest.mark.thorough

REACHED = 2, [("west", "reachable", 2, None)]


def started(**changes):
    world = Datacenters(1, replace(WanProfile(thorough=False, agents=("a",)), **changes))
    world.start()
    world.run(RECOVERY)
    return world, world.sites["east"]


def first_answer(world, agent):
    """Wait as a request does; return the own gateways that answer, and the other datacenters."""
    federation, until = agent.federation, world.now + FIRST_WAIT
    federation.want_directory(agent.clock())
    while not federation.has_directory(agent.clock()) and world.now < until:
        world.run(0.01)
    rows = reports.datacenters(federation, agent.clock())
    others = [(it["name"], it["state"], it["gateways"], it["error"]) for it in rows]
    return len(reports.answering(federation, agent.clock())), others


@pytest.mark.release_only
@pytest.mark.parametrize("node", ["g1", "a"])
@pytest.mark.parametrize("rest", [2, 6, 60])
def test_after_a_start_and_after_a_rest(node, rest):
    world, east = started()
    assert first_answer(world, east.agents[node]) == REACHED

    world.run(limits.DIRECTORY_LINGER + rest)

    assert first_answer(world, east.agents[node]) == REACHED


@pytest.mark.release_only
def test_after_the_last_view_has_ended():
    world, east = started()
    gateway = east.agents["g1"]
    watch = east.watch("g1", "west", "web")
    world.run(1)
    gateway.unwatch(watch)
    world.run(limits.VIEW_LINGER + 10)
    assert not gateway.federation.views.tables

    assert first_answer(world, gateway) == REACHED


def test_a_gateway_that_has_just_started_waits_for_its_first_answers_from_the_wan():
    world, east = started(gateways=("g1",))
    east.crash("g1")
    east.start("g1")
    began = world.now

    assert first_answer(world, east.agents["g1"]) == (1, [("west", "reachable", 1, None)])
    assert world.now - began < limits.HOLD


@pytest.mark.parametrize("restarts", [False, True])
def test_a_datacenter_that_is_gone_is_reported(restarts):
    world, east = started(gateways=("g1",))
    assert first_answer(world, east.agents["g1"])[1][0][1] == "reachable"
    for link in world.links:
        link.cut(1000)
    world.run(120)
    if restarts:
        east.crash("g1")
        east.start("g1")

    gateways, ((name, state, answering, _),) = first_answer(world, east.agents["g1"])

    assert (gateways, name, state, answering) == (1, "west", "unreachable", 0)

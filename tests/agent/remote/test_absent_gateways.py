"""An agent that restarts while its cluster's gateways are away denies no other datacenter."""

import socket
from contextlib import closing
from typing import NamedTuple

import pytest

from discoagent.config.datacenters import GatewaySettings, RemoteGateways
from discoagent.core.timing import Timing
from discoagent.errors import DatacenterUnreachable, InvalidRequest
from discoagent.model.cluster_key import ClusterKey
from tests.agent.harness import own_loopback
from tests.agent.virtual.agents import Agent, Hosts, virtual_hosts
from tests.agent.virtual.keyed import NEW, OLD, alive_at, launch, write_keys

pytestmark = pytest.mark.thorough

FORGET_AFTER = 200.0


class East(NamedTuple):
    hosts: Hosts
    asker: Agent
    other: Agent
    gateway: Agent


@pytest.fixture
def east(monkeypatch):
    with virtual_hosts(monkeypatch) as hosts, closing(socket.socket()) as west:
        west.bind((own_loopback(), 0))  # it refuses the gateway's connections
        key_file = hosts.directory / "wan.key"
        key_file.touch(0o600)
        key_file.write_text(ClusterKey.new().to_text())
        remote = RemoteGateways("west", ("{}:{}".format(*west.getsockname()),))
        other, asker, gateway = map(hosts.add, "bag")
        gateway.settings["gateway"] = GatewaySettings(str(key_file), remote=(remote,))
        for agent in (other, asker, gateway):
            timing = Timing(forget_after=FORGET_AFTER)
            agent.settings |= {"datacenter": "east", "join": (other.endpoint,), "timing": timing}
            write_keys(agent, OLD)
            agent.start()
        hosts.wait(5)
        yield East(hosts, asker, other, gateway)


def leave(agent):
    agent.stop(leave=True)


def restart(agent, end=Agent.stop):
    end(agent)
    agent.start()
    agent.ask("status", ready_ms=60_000)


def states(agent):
    return {it["name"]: it["state"] for it in agent.ask("datacenters")["datacenters"]}


def unreachable_by_failover(agent):
    return agent.ask("list", services=["web"], failover=True).get("unreachable")


def assert_unreachable(agent):
    assert agent.ask("status")["gateways"] == ["g"]
    with pytest.raises(DatacenterUnreachable, match="no gateway of this datacenter answers"):
        agent.ask("list", services=["web"], dc="west")
    assert unreachable_by_failover(agent)


def assert_unknown(agent):
    assert agent.ask("status")["gateways"] == []
    with pytest.raises(InvalidRequest, match="no gateway"):
        agent.ask("list", services=["web"], dc="west")
    assert not unreachable_by_failover(agent)
    assert states(agent) == {"east": "local"}


@pytest.mark.parametrize("end_gateway", [leave, Agent.kill])
@pytest.mark.parametrize("end_asker", [Agent.stop, leave, Agent.kill])
def test_the_datacenters_stay_unreachable_over_restarts(east, end_gateway, end_asker):
    assert "west" in states(east.asker)
    end_gateway(east.gateway)
    for _ in range(2):
        east.hosts.wait(45)
        restart(east.asker, end_asker)

        assert states(east.asker) == {"east": "local", "west": "unreachable"}
        assert unreachable_by_failover(east.asker) == ["west"]
        assert_unreachable(east.asker)


def test_a_failover_reports_the_outage_without_having_heard_any_name(east):
    leave(east.gateway)
    east.hosts.wait(1)
    restart(east.asker)

    assert unreachable_by_failover(east.asker) == ["*"]
    assert unreachable_by_failover(east.other) == ["*"]


def test_restarts_do_not_prolong_forget_after(east):
    states(east.asker)
    leave(east.gateway)
    east.hosts.wait(FORGET_AFTER - 30)
    restart(east.asker)
    assert_unreachable(east.asker)

    east.hosts.wait(35)
    assert_unknown(east.asker)
    restart(east.asker)
    assert_unknown(east.asker)


@pytest.mark.parametrize("where", ["asker", "other"])
@pytest.mark.parametrize("restarts_first", [False, True])
def test_forget_ends_it(east, where, restarts_first):
    states(east.asker)
    leave(east.gateway)
    east.hosts.wait(1)
    if restarts_first:
        restart(east.asker)
        assert_unreachable(east.asker)

    getattr(east, where).ask("forget", node="g")
    east.hosts.wait(1)
    assert east.asker.ask("status")["gateways"] == []
    if restarts_first:
        assert_unknown(east.asker)
    east.other.stop()  # so that the request is not repeated
    restart(east.asker)
    assert_unknown(east.asker)


def test_forget_reaches_an_agent_that_was_away(east):
    leave(east.gateway)
    east.asker.stop()
    east.other.ask("forget", node="g")
    east.asker.start()
    east.hosts.wait(3)

    assert_unknown(east.asker)


def test_a_host_that_returns_without_the_role_is_no_gateway(east):
    leave(east.gateway)
    restart(east.asker)
    del east.gateway.settings["gateway"]
    east.gateway.start()
    east.hosts.wait(5)
    leave(east.gateway)
    restart(east.asker)

    assert_unknown(east.asker)


def test_a_gateway_that_returns_replaces_the_stored_names(east):
    states(east.asker)
    leave(east.gateway)
    restart(east.asker)
    assert "west" in states(east.asker)
    key_file = east.gateway.settings["gateway"].key_file
    east.gateway.settings["gateway"] = GatewaySettings(key_file)
    east.gateway.start()
    east.hosts.wait(5)

    assert states(east.asker) == {"east": "local"}
    assert not unreachable_by_failover(east.asker)


@pytest.mark.parametrize("apply", [restart, lambda it: it.ask("reload")], ids=["start", "reload"])
def test_a_moved_host_has_none_of_the_former_gateways(east, apply):
    states(east.asker)
    seed = launch(east.hosts, "p", NEW, join=())
    east.asker.settings["join"] = (seed.endpoint,)
    write_keys(east.asker, NEW)
    apply(east.asker)
    east.hosts.wait_until(lambda: "a" in alive_at(seed))
    east.hosts.wait(3)

    assert_unknown(east.asker)
    restart(east.asker)
    assert_unknown(east.asker)

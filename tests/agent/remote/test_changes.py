"""Real agents of two datacenters, while their settings change or their WAN fails."""

import time

import pytest

from discoagent import Disco
from discoagent.errors import DatacenterUnreachable
from tests.agent.harness import scratch_directory, start_agent
from tests.agent.programs import tells_objects
from tests.agent.sites import Sites
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

STATIC = {"lifetime": ["static"]}


def told(event):
    return event.kind, (event.instance or event.before).service, event.cause


def findings(agent):
    with agent.raw() as asker:
        return {
            (subject, text): state for subject, state, text, _ in asker.ask("examine")["diagnoses"]
        }


@pytest.mark.release_only
def test_a_cut_makes_answers_stale_then_unreachable_and_a_restart_is_no_event():
    with (
        Sites("east", "west", remote={"stale_after": "3s", "hide_after": "12s"}) as sites,
        Disco(sites["east"]["a"].socket) as disco,
    ):
        with sites["west"]["a"].raw() as west:
            west.register("web", port=80, **STATIC)
        wait_until(lambda: disco.list("web", dc="west"))
        watch = disco.watch("web", dc="west")
        assert [watch.poll(DEADLINE).kind for _ in range(2)] == ["added", "synced"]

        sites.cut()
        (stale,) = wait_until(lambda: [it for it in disco.list("web", dc="west") if it.reason])
        assert stale.state == "suspect"
        assert stale.reason.startswith("no news from west for ")
        assert disco.stale >= 3
        sites["east"]["a"].stop()
        sites.start("east", "a")
        assert told(watch.poll(DEADLINE)) == ("removed", "web", "dc-unreachable")
        with pytest.raises(
            DatacenterUnreachable, match=r"west is unreachable for \d+ s: gateway g1"
        ):
            disco.list("web", dc="west")

        sites.heal()
        assert told(watch.poll(DEADLINE)) == ("added", "web", "dc-returned")
        assert [it.state for it in disco.list("web", dc="west")] == ["passing"]


def test_a_single_local_failover_fetches_what_may_be_needed_during_a_cut():
    with Sites("east", "west") as sites, sites["east"]["a"].raw() as east:
        with sites["west"]["a"].raw() as west:
            west.register("web", port=1, **STATIC)
            west.ask("seen", wait_ms=20_000)
        east.register("web", port=2, **STATIC)

        assert [it.port for it in east.list("web", failover=True)] == [2]
        # By the first answer the agent knows where to fail over. The second follows that view.
        for other in ("first", "second"):
            assert east.list(other, dc="west") == []
        sites.cut()
        east.ask("deregister", id="web")

        assert [it.port for it in east.list("web", failover=True)] == [1]


@pytest.mark.release_only
def test_failover_prefers_the_datacenter_with_the_shorter_round_trip():
    """By name and by the order of the settings it comes second."""
    with Sites("east", "far", "near", agents=()) as sites:
        for name in ("far", "near"):
            with sites[name]["g1"].raw() as there:
                there.register("web", **STATIC)
        sites.relays["far", "g1"].delay = 0.1
        sites["east"]["g1"].stop()  # it remembers the shortest of its last round trips
        sites.start("east", "g1")
        sites.wait_reachable("east")

        with sites["east"]["g1"].raw() as east:

            def order():
                return [it["name"] for it in east.ask("datacenters")["datacenters"]]

            wait_until(lambda: order() == ["east", "near", "far"])
            assert all(east.list("web", dc=it) for it in ("far", "near"))
            assert [it.datacenter for it in east.list("web", failover=True)] == ["near"]


def test_a_reload_changes_exports_remotes_and_the_role():
    with Sites("east", "west", export=["web"]) as sites, sites["east"]["a"].raw() as east:
        with sites["west"]["a"].raw() as west:
            for service in ("web", "db"):
                west.register(service, port=80, **STATIC)
        events = east.watch(dc="west")
        events.until(lambda it: it.kind == "added")

        sites.configure("west", "g1", "gateway", export=["db"])
        changes = (told(it) for it in events if it.kind != "synced")
        assert {next(changes), next(changes)} == {
            ("removed", "web", "unexported"),
            ("added", "db", "unknown"),
        }

        gateway = sites.settings["east", "g1"].pop("gateway")
        sites.reload("east", "g1")
        wait_until(lambda: not east.ask("status")["gateways"])
        sites.settings["east", "a"]["gateway"] = gateway
        sites.reload("east", "a")
        with sites["west"]["a"].raw() as west:
            west.ask("deregister", id="db")
        assert next(changes)[:2] == ("removed", "db")

        sites.configure("east", "a", "gateway", remote=[])
        assert east.refusal("list", services=["new"], dc="west").kind == "unknown-datacenter"


def test_the_doctor_finds_what_is_wrong_with_gateways():
    with Sites("east", "west", gateways=2, agents=()) as sites:
        sites.configure("east", "g2", "gateway", export=["other"])
        sites.settings["west", "g2"]["datacenter"] = "north"
        sites["west"]["g2"].stop()
        sites.start("west", "g2")

        def found(agent, subject, words):
            fitting = (it for it in findings(agent).items() if it[0][0] == subject)
            return next((state for (_, text), state in fitting if words in text), None)

        east, west = sites["east"]["g1"], sites["west"]["g1"]
        assert [
            wait_until(lambda it=it: found(*it))
            for it in [
                (east, "gateways", "g1, g2 differ in their exports"),
                (east, "datacenter west", "is a gateway of north, not of west"),
                (west, "gateways", "which is west: g2 has north"),
                (west, "datacenter east", "its gateways differ in their exports"),
            ]
        ] == ["warning", "warning", "problem", "warning"]


def test_a_view_that_does_not_fit_fails_alone():
    with Sites("east", "west") as sites, sites["west"]["a"].raw() as west:
        sites.settings["east", "small"] = {"datacenter": "east", "limits": {"memory": 2**21}}
        for number in range(150):
            meta = {f"k{at}": "x" * 1000 for at in range(10)}
            west.register("large", id=f"i{number}", meta=meta, **STATIC)
        west.register("web", port=80, **STATIC)
        west.ask("seen", wait_ms=20_000)

        with sites.start("east", "small").raw() as east:
            assert len(east.list("web", dc="west")) == 1
            wait_until(lambda: east.refusal("list", services=["large"], dc="west").kind == "limit")

            assert len(east.list("web", dc="west")) == 1
            assert east.ask("status")["counters"]["remote.view.too-large"] == 1
        text = "the view of service large in west does not fit into limits.memory: dropped"
        assert findings(sites["east"]["small"])["views", text] == "warning"
        assert (
            findings(sites["east"]["small"])[
                "gateways", "g1 is the only gateway: without it no datacenter can be read"
            ]
            == "warning"
        )


def test_an_agent_without_the_settings_builds_none_of_it():
    """Not even when it is asked: its mesh has no gateway."""
    with (
        scratch_directory() as directory,
        start_agent(directory, program=tells_objects.__name__) as agent,
    ):
        with agent.raw() as asker:
            asker.register("web", **STATIC)
            assert [it["name"] for it in asker.ask("datacenters")["datacenters"]] == ["dc1"]
            assert len(asker.list("web", failover=True)) == len(asker.list("web", dc="dc1")) == 1
            assert "has no gateway" in asker.refusal("list", dc="west").message
            asker.ask("examine")
            asker.ask("reload")
        modules = tells_objects.built_modules(agent)

    unwanted = ("discoagent.datacenters", "discoagent.agent.remote", "discoagent.mesh.wan")
    assert "discoagent.agent.incarnation" in modules
    entry = ["discoagent.agent.remote.datacenters", "discoagent.agent.remote.known_gateways"]
    assert sorted(it for it in modules if it.startswith(unwanted)) == entry


@pytest.mark.release_only
def test_the_first_answers_of_a_gateway_are_those_of_the_second_question():
    """Each question is the first after a start, before the WAN has answered or after a rest."""
    with Sites("east", "west", agents=(), remote={"stale_after": "3s"}) as sites:
        with sites["west"]["g1"].raw() as west:
            west.register("db", port=5432, **STATIC)

        def restarted():
            sites["east"]["g1"].stop()
            return sites.start("east", "g1")

        sites.relays["west", "g1"].delay = 0.05
        with restarted().raw() as east:
            rows = east.ask("datacenters")["datacenters"]
        assert [(it["state"], it["gateways"]) for it in rows] == [("local", 1), ("reachable", 1)]
        assert "problem" not in findings(restarted()).values()
        with restarted().raw() as east:
            time.sleep(3.5)
            assert [it.port for it in east.list("db", failover=True)] == [5432]


def test_a_site_that_restarts_all_its_agents_loses_only_what_has_ended():
    with Sites("east", "west") as sites, Disco(sites["east"]["a"].socket) as disco:
        west = sites["west"]
        with west["a"].raw() as host, west["g1"].raw() as gateway:
            host.register("db", port=5432, **STATIC)
            with Disco(west["g1"].socket) as client:
                client.wait("db", timeout=DEADLINE)
            gateway.register("db", id="ends", **STATIC)
        wait_until(lambda: len(disco.list("db", dc="west")) == 2)
        watch = disco.watch("db", dc="west")
        assert [watch.poll(DEADLINE).kind for _ in range(3)] == ["added", "added", "synced"]

        west["g1"].stop()
        west["a"].stop()
        with sites.start("west", "g1").raw() as gateway:
            gateway.ask("deregister", id="db/ends")
        assert watch.poll(1.5) is None
        sites.start("west", "a")

        event = watch.poll(DEADLINE)
        assert (event.kind, event.before.id) == ("removed", "ends")
        assert [it.port for it in disco.list("db", dc="west")] == [5432]

"""The xDS door while its agent is away or alone."""

import signal
from contextlib import ExitStack

import pytest

from discoagent import Disco
from discoagent.doors.xds.messages import CLUSTERS, ENDPOINTS
from tests.agent.harness import Cluster
from tests.doors.xds.ads import Ads
from tests.doors.xds.door import XdsDoor
from tests.soak import in_soak
from tests.waiting import DEADLINE

pytestmark = pytest.mark.thorough

PATCHES = {"retention.CATCH_UP_SECONDS": 2}
QUICK = {
    "timing.heartbeat_interval": "200ms",
    "timing.suspect_after": "1s",
    "timing.down_after": "2500ms",
    "timing.restart_grace": "0s",
    "timing.settle_after": "200ms",
}
WITH_GRACE = QUICK | {"timing.restart_grace": "4s"}  # the door reads the status once a second


def register(agent, service, port, **options):
    with agent.raw() as raw:
        raw.register(service, port=port, address="10.0.0.1", lifetime=["static"], **options)


def at_ports(*ports):
    return {f"10.0.0.1:{it}": 1 for it in ports}


@pytest.mark.release_only
def test_nothing_is_sent_before_the_first_data_or_after_max_stale(tmp_path):
    (tmp_path / "door.toml").write_text('xds.max_stale = "1ms"\n')
    with Cluster("a") as cluster, ExitStack() as stack:
        register(cluster["a"], "web", 1)
        cluster["a"].stop()
        door = stack.enter_context(
            XdsDoor(cluster["a"].socket, "--config", f"{tmp_path}/door.toml")
        )
        ads = stack.enter_context(Ads(door.line(r"listening on (\S+), waiting")[1]))
        ads.subscribe(CLUSTERS)
        cluster.start("a")
        assert list(ads.receive().resources) == ["web"]

        door.ready()
        cluster["a"].stop()
        door.line("longer than max_stale")
        ads.subscribe(ENDPOINTS, "web")
        ads.socket.settimeout(0.5)
        with pytest.raises(TimeoutError):
            ads.receive()
        ads.socket.settimeout(DEADLINE)
        cluster.start("a")
        assert ads.receive().endpoints("web") == at_ports(1)


def test_the_instances_of_dead_nodes_go_in_a_cluster_of_four():
    with Cluster(*"abcd", settings=WITH_GRACE) as cluster:
        register(cluster["b"], "web", 1)
        with XdsDoor(cluster["a"].socket) as door, door.client() as ads:
            ads.subscribe(ENDPOINTS, "web")
            ads.until("web", at_ports(1))
            for node in "bcd":
                cluster[node].signal(signal.SIGKILL)
            assert ads.receive().endpoints("web") == {}
            assert not [it for it in door.lines if "clients keep" in it]


@pytest.mark.release_only
@pytest.mark.parametrize("number", [signal.SIGKILL, in_soak(signal.SIGTERM)])
def test_the_last_endpoints_stay_when_all_of_four_peers_have_ended(number):
    with Cluster(*"abcde", settings=WITH_GRACE) as cluster:
        register(cluster["b"], "web", 1)
        with XdsDoor(cluster["a"].socket) as door, door.client() as ads:
            ads.subscribe(ENDPOINTS, "web")
            ads.until("web", at_ports(1))
            for node in "bcde":
                cluster[node].signal(number)
            door.line("clients keep instances of other nodes: 1")
            ads.assert_nothing_is_due()
            with door.client() as fresh:
                assert fresh.ask(ENDPOINTS, "web").endpoints("web") == at_ports(1)


@pytest.mark.release_only
def test_a_lone_agent_keeps_lost_endpoints_only_for_names_without_others():
    with Cluster("a", "b", settings=QUICK) as cluster, ExitStack() as stack:
        register(cluster["a"], "web", 1)
        register(cluster["b"], "far", 9)
        register(cluster["b"], "web", 2, tags=["v2"])
        door = stack.enter_context(XdsDoor(cluster["a"].socket, patches=PATCHES))
        ads = stack.enter_context(door.client())
        ads.subscribe(ENDPOINTS, "web")
        ads.until("web", at_ports(1, 2))
        assert sorted(ads.ask(CLUSTERS).resources) == ["far", "web"]
        ads.receive()

        cluster["a"].stop()
        with cluster["b"].raw() as raw:
            raw.ask("deregister", id="far")
        cluster["b"].stop()
        cluster.start("a")
        door.line("clients keep instances of other nodes: 2")
        assert ads.receive().endpoints("web") == at_ports(1)
        with door.client() as fresh:
            response = fresh.ask(ENDPOINTS, "far", "v2.web", "web")
        found = {it: response.endpoints(it) for it in response.resources}
        assert found == {"far": at_ports(9), "v2.web": at_ports(2), "web": at_ports(1)}
        with cluster["a"].raw() as raw:
            raw.ask("deregister", id="web")
        assert ads.receive().endpoints("web") == at_ports(2)

        cluster.start("b")
        clusters = ads.receive()
        assert (clusters.type_url, list(clusters.resources)) == (CLUSTERS, ["web"])
        ads.assert_nothing_is_due()


def test_a_later_pause_applies_to_a_kept_endpoint_until_it_ends():
    with Cluster("a", "b", settings=QUICK) as cluster, ExitStack() as stack:
        register(cluster["b"], "web", 1, id="stable")
        register(cluster["b"], "web", 2, id="canary", tags=["canary"])
        door = stack.enter_context(XdsDoor(cluster["a"].socket, patches=PATCHES))
        ads = stack.enter_context(door.client())
        ads.subscribe(ENDPOINTS, "web")
        ads.until("web", at_ports(1, 2))
        for node in "ab":
            cluster[node].stop()
        cluster.start("a")
        door.line("clients keep instances of other nodes: 2")

        with Disco(cluster["a"].socket, timeout=DEADLINE) as disco:
            disco.pause_traffic("web", tag="canary", in_advance=True, force=True)
            ads.until("web", at_ports(1))
            disco.resume_traffic("web", tag="canary")
            ads.until("web", at_ports(1, 2))


@pytest.mark.release_only
def test_a_new_door_beside_a_lone_agent_empties_no_list_with_remote_endpoints():
    names = ["far", "mixed", "own"]
    with Cluster("a", "b", settings=QUICK) as cluster, ExitStack() as stack:
        for port, place in enumerate(["a own", "a mixed", "b far", "b mixed"], 1):
            node, service = place.split()
            register(cluster[node], service, port)
        with XdsDoor(cluster["a"].socket) as door, door.client() as envoy:
            envoy.subscribe(ENDPOINTS, *names)
            version = envoy.until("mixed", at_ports(2, 4)).version
        for node in "ab":
            cluster[node].stop()
        with cluster.start("a").raw() as raw:
            raw.ask("deregister", id="own")

        for _ in range(2):  # the note in the version outlasts a further restart
            door = stack.enter_context(XdsDoor(cluster["a"].socket, patches=PATCHES))
            envoy = stack.enter_context(door.client())
            envoy.subscribe(CLUSTERS, version="5")
            envoy.assert_nothing_is_due()
            envoy.subscribe(ENDPOINTS, *names, version=version)
            assert sorted(envoy.receive().resources) == ["far", "mixed"]
            response = envoy.receive()
            found = {it: response.endpoints(it) for it in response.resources}
            assert found == {"mixed": at_ports(2), "own": {}}
            envoy.assert_nothing_is_due()
            version = response.version
        door.line("keep the endpoints of far;")

        cluster.start("c")
        assert list(envoy.receive().resources) == ["mixed"]
        assert envoy.receive().endpoints("far") == {}


def test_a_grpc_client_with_many_remote_names_gets_the_empty_list_of_a_new_name():
    """It has added the name while it was disconnected, and would wait 15 s for it."""
    names = [f"far-{it}" for it in range(25)]
    never_complete = {"retention.CATCH_UP_SECONDS": 10 * DEADLINE}
    with Cluster("a", "b") as cluster, XdsDoor(cluster["a"].socket, patches=never_complete) as door:
        for name in names:
            register(cluster["b"], name, 1)
        with door.client() as grpc:
            grpc.subscribe(ENDPOINTS, *names)
            version = grpc.until(names[-1], at_ports(1)).version

        with door.client() as grpc:
            response = grpc.ask(ENDPOINTS, *names, "new", version=version)
        with door.client() as envoy:
            envoy.ask(CLUSTERS)
            short_version = envoy.ask(ENDPOINTS, *names).version

    assert response.endpoints("new") == {}
    assert len(short_version) < len(names)

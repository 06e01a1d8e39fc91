"""The clients of the xDS door on a host whose agent is cut off from all its peers."""

import time
from contextlib import ExitStack

import pytest

from discoagent.doors.xds.messages import ENDPOINTS
from tests.doors.xds.clients import fleet
from tests.doors.xds.door import XdsDoor, catch_up
from tests.lab.cluster import running
from tests.lab.hosts import SOCKET
from tests.lab.waiting import until
from tests.processes import Running

CATCH_UP = 4
PORT = 5001


def call_all_hosts(cluster, stack):
    """Run a gRPC server on each host; return grpcio and Envoy on host 1, which call them all."""
    lab = cluster.lab
    for number in lab.hosts:
        server = [*fleet.SERVER, str(PORT), "--host", lab.ipv4(number)]
        stack.enter_context(Running(lab.command(number, server)))
        cluster[number].disco.register("hello", port=PORT, static=True)
    for argv in ([*fleet.DOOR, "--socket", SOCKET], fleet.envoy_command(fleet.ENVOY_YAML)):
        stack.enter_context(Running(lab.command(1, argv)))
    variables = {"GRPC_XDS_BOOTSTRAP_CONFIG": lab.run(1, [*fleet.DOOR, "--print-bootstrap"])}
    callers = fleet.Callers()
    for client in ("grpcio", "envoy"):
        argv = lab.command(1, fleet.caller_command(client, "hello", timeout=1))
        callers.append(stack.enter_context(fleet.Caller(client, argv, variables)))
    callers.settle({f"{lab.ipv4(it)}:{PORT}" for it in lab.hosts})
    return callers


@pytest.mark.release_only
@pytest.mark.lab
def test_lost_hosts_stay_only_in_a_service_without_a_reachable_instance(monkeypatch):
    for name in fleet.PROXY_VARIABLES:
        monkeypatch.delenv(name, raising=False)
    with (
        running(5, "--set", "timing.isolation_grace=4s") as cluster,
        XdsDoor(
            str(cluster.lab.path(1, SOCKET)), patches={"retention.CATCH_UP_SECONDS": CATCH_UP}
        ) as door,
        door.client() as ads,
        ExitStack() as stack,
    ):
        disco, ipv4 = cluster[1].disco, cluster.lab.ipv4
        for number in (4, 5):
            cluster[number].disco.register("db", port=1, static=True)
        callers = call_all_hosts(cluster, stack)

        cluster.lab.split({1}, {2, 3, 4, 5})
        until(lambda: len(disco.list("hello")) == 1, "the agent to give its peers up")
        time.sleep(CATCH_UP + 2)
        assert not disco.status()["isolated"]
        local = {f"{ipv4(1)}:{PORT}": 100}
        assert callers.count(100) == {"grpcio": local, "envoy": local}
        catch_up(door, disco)
        assert len(ads.ask(ENDPOINTS, "db").endpoints("db")) == 2

        cluster.lose_power(5)
        cluster.lab.heal()
        assert ads.receive().endpoints("db") == {f"{ipv4(4)}:1": 1}
        callers.settle({f"{ipv4(it)}:{PORT}" for it in (1, 2, 3, 4)})

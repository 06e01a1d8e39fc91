"""A node that is down has the critical check `serfHealth`, and nothing else."""

import json
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from discoagent.client import Disco
from tests.agent.harness import Cluster
from tests.doors.beside_consul.systems import OFFLINE, own_network
from tests.doors.beside_consul.test_programs import needs
from tests.doors.door import HttpDoor
from tests.processes import Running
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

DEAD = [("b", "serfHealth", "critical")]
MEMBER_LEFT = 3


@contextmanager
def hosts(grace):
    """Yield a cluster in which b has a label and an instance, and the door of a."""
    timing = {"timing.restart_grace": grace, "timing.isolation_grace": "0"}
    with Cluster("a", "c", settings=timing) as cluster, HttpDoor(cluster["a"].socket) as door:
        cluster.start("b", settings=timing | {"labels.rack": "2"})
        with Disco(cluster["b"].socket) as disco:
            disco.register("web", port=80, static=True)
        cluster.wait_acquainted()
        wait_until(lambda: len(door.ask("/v1/health/node/b").json) == 2)
        yield cluster, door


def brief(checks):
    return [(it["Node"], it["CheckID"], it["Status"]) for it in checks]


@pytest.mark.release_only
def test_the_routes_until_the_node_is_forgotten():
    with hosts(grace="0") as (cluster, door), ThreadPoolExecutor() as threads:

        def health(path):
            return brief(door.ask(f"/v1/health/{path}").json)

        def next_change(path):
            index = door.ask(f"/v1/health/{path}").headers["X-Consul-Index"]
            return threads.submit(health, f"{path}?index={index}")

        dying = next_change("node/b")
        cluster["b"].signal(signal.SIGSTOP)
        assert dying.result() == DEAD  # if its instances went first, their alerts would all clear
        for path in (
            *("state/critical", "state/critical?near=b", "node/b", "node/B"),
            *("state/any?node-meta=rack:2", "state/any?filter=Node==b"),
        ):
            assert health(path) == DEAD, path
        for path in (
            *("state/critical?node-meta=rack:1", "node/b?filter=Status==passing"),
            *("state/warning", "checks/web", "service/web"),
        ):
            assert health(path) == [], path
        assert health("state/any") == health("state/passing") + DEAD
        assert [it["Node"] for it in door.ask("/v1/catalog/nodes").json] == ["a", "c"]
        assert door.ask("/v1/catalog/node/b").json is None

        waiting = [next_change("state/critical"), next_change("node/b")]
        with Disco(cluster["a"].socket) as disco:
            disco.forget("b")
        assert [it.result() for it in waiting] == [[], []]


@contextmanager
def consul_watch(door):
    """Yield a function that returns the lists of critical checks that Consul has reported."""
    flags = [f"-http-addr=127.0.0.1:{door.port}", "-type=checks", "-state=critical"]
    with Running(["consul", "watch", *flags, "cat"], OFFLINE) as watch:

        def reports():
            return [brief(json.loads(it)) for it in watch.lines if it.startswith("[")]

        wait_until(reports)
        yield reports


def wait_for_web(door, state):
    wait_until(lambda: [it["state"] for it in door.ask("/v1/instances").json] == [state])


@pytest.mark.release_only
@pytest.mark.doors
@needs("consul")
def test_consul_watch_reports_no_restart_or_leave():
    grace = f"{3 * DEADLINE}s"
    with own_network(), hosts(grace) as (cluster, door), consul_watch(door) as reports:
        cluster["b"].stop()
        wait_for_web(door, "restarting")
        cluster.start("b")
        wait_for_web(door, "passing")
        with Disco(cluster["c"].socket) as disco:
            disco.leave()
        wait_until(lambda: door.ask("/v1/agent/members").json[2]["Status"] == MEMBER_LEFT)
        assert door.ask("/v1/health/node/c").json == []
        assert reports() == [[]]


@pytest.mark.release_only
@pytest.mark.doors
@needs("consul")
def test_consul_watch_reports_a_death_and_a_return():
    with own_network(), hosts(grace="0") as (cluster, door), consul_watch(door) as reports:
        cluster["b"].signal(signal.SIGSTOP)
        wait_until(lambda: reports() == [[], DEAD])
        assert door.ask("/v1/health/service/web").json == []
        cluster["b"].signal(signal.SIGCONT)
        wait_until(lambda: reports() == [[], DEAD, []])
        wait_for_web(door, "passing")

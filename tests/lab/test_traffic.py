"""A canary, a switch and its rollback on real hosts, under continuous requests in five ways."""

import sys
from collections import Counter
from contextlib import ExitStack

import pytest

from tests.doors.xds.clients import fleet
from tests.house.project import ROOT
from tests.lab.cluster import Cluster
from tests.lab.hosts import SOCKET
from tests.lab.steered import WAYS
from tests.lab.waiting import until
from tests.processes import Running, door_command

DISCOCTL = (sys.executable, "-m", "discoagent.cli")
STEERED = (sys.executable, "-m", "tests.lab.steered")
HAPROXY = str(ROOT / "examples/haproxy/haproxy.cfg.j2")
HOSTS = {"blue": 2, "green": 3}  # the callers and the operator are on host 1
STREAK = 30


class Deployment:
    def __init__(self, cluster, stack):
        self._lab, self._stack = cluster.lab, stack
        self._since = 0  # the first line of the callers that `answers` reads

    def run(self, host, *argv):
        return self._stack.enter_context(Running(self._lab.command(host, argv)))

    def serve(self, colour, state):
        server = self.run(HOSTS[colour], *STEERED, colour)
        assert server.line("^registered (.*)")[1] == state
        return server

    def traffic(self, words):
        return self._lab.run(1, [*DISCOCTL, "traffic", *words.split()])

    def start_callers(self, directory):
        out, pid = str(directory / "haproxy.cfg"), directory / "haproxy.pid"
        doors = [
            self.run(1, *door_command(it), "--socket", SOCKET) for it in ("http", "dns", "xds")
        ]
        self._lab.run(1, [*DISCOCTL, "render", HAPROXY, out, "--once"])
        self.run(1, "haproxy", "-W", "-db", "-p", str(pid), "-f", out).line("Loading success")
        self.run(1, *DISCOCTL, "render", HAPROXY, out, "--exec", f"kill -USR2 $(head -1 {pid})")
        for door in doors:
            door.line("^ready listen=")
        self.run(1, *fleet.envoy_command(fleet.ENVOY_YAML))
        self._callers = self.run(1, *STEERED)
        self.settle("blue")
        self._started = self._since

    def answers(self):
        """Return the answers of each way since the last change has settled."""
        lines = [it.split(" ", 1) for it in self._callers.lines[self._since :]]
        return {way: [answer for name, answer in lines if name == way] for way in WAYS}

    def wait_until_each_way(self, has_updated, what):
        self._since = len(self._callers.lines)
        until(lambda: all(map(has_updated, self.answers().values())), what)
        self._since = len(self._callers.lines)

    def settle(self, colour):
        self.wait_until_each_way(lambda it: it[-STREAK:] == [colour] * STREAK, f"only {colour}")

    def demand_only(self, colour):
        """Wait for further calls, and compare all since the last change."""
        before = {way: len(it) for way, it in self.answers().items()}
        until(
            lambda: all(len(it) > before[way] + STREAK for way, it in self.answers().items()),
            "calls",
        )
        assert {way: set(it) for way, it in self.answers().items()} == {it: {colour} for it in WAYS}

    def failures(self):
        return Counter(
            it for it in self._callers.lines[self._started :] if it.split()[1] not in HOSTS
        )


def has_a_canary(answers):
    return len(answers) >= 100 and 0 < answers[-100:].count("green") < 15


def is_even(answers):
    return min(answers[-STREAK:].count(it) for it in HOSTS) >= STREAK / 3


def send_a_share_to_green(deployment):
    deployment.traffic("pause web --tag green --in-advance")
    deployment.serve("green", "maint")
    deployment.traffic("weight web 19 --tag blue")
    deployment.traffic("weight web 1 --tag green --in-advance")
    deployment.demand_only("blue")
    deployment.traffic("resume web --tag green")
    deployment.wait_until_each_way(has_a_canary, "a small share for green")
    deployment.traffic("weight web 19 --tag green")
    deployment.wait_until_each_way(is_even, "equal shares")


@pytest.mark.release_only
@pytest.mark.lab
@pytest.mark.timeout(900)
def test_no_request_is_lost_and_none_reaches_a_paused_instance(tmp_path, monkeypatch):
    for name in fleet.PROXY_VARIABLES:
        monkeypatch.delenv(name, raising=False)
    with Cluster(3) as cluster, ExitStack() as stack:
        cluster.start()
        deployment, operator, host = Deployment(cluster, stack), cluster[1].disco, cluster[2]

        def demand_still_paused(pid):
            def states():
                found = operator.list("web", node=host.node, all=True)
                return [it.state for it in found if it.lifetime.pid == pid]

            cluster.wait_until_known()
            assert until(states, "the blue instance") == ["maint"]
            deployment.demand_only("green")

        blue = deployment.serve("blue", "passing")
        operator.wait("web")
        deployment.start_callers(tmp_path)

        send_a_share_to_green(deployment)

        assert "applied on h2" in deployment.traffic("pause web --tag blue")
        deployment.settle("green")
        blue.kill()
        blue = deployment.serve("blue", "maint")
        demand_still_paused(blue.process.pid)
        for end_agent in (host.stop_agent, host.kill_agent):
            end_agent()
            cluster.start(2)
            demand_still_paused(blue.process.pid)
        # Without its state, the host registers blue as usable before it reaches a peer.
        for state in ("maint", "passing"):
            cluster.lose_power(2)
            blue.kill()
            if state == "passing":
                host.lose_state()
            host.start(cluster.seeds)
            host.agent.line("^ready ")
            blue = deployment.serve("blue", state)
            cluster.lab.heal()
            demand_still_paused(blue.process.pid)

        deployment.traffic("resume web --tag blue")
        deployment.traffic("pause web --tag green")
        deployment.settle("blue")
        deployment.demand_only("blue")
        assert deployment.failures() == {}

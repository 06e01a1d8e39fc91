"""Turns at maintenance beside agents of the previous release, and over an upgrade or a rollback."""

import socket
import subprocess

import pytest

from discoagent import Disco, TimeoutExpired
from discoagent.model.check import Check
from tests.processes import Running
from tests.releases.known import PREVIOUS
from tests.releases.running import TODAY, Site
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.releases


def state(host):
    with Disco(host.socket, timeout=DEADLINE) as disco:
        return disco.get("shop/shop@a").state


def test_the_previous_release_counts_relays_and_survives_a_rollback(code_of):
    previous = code_of(PREVIOUS)
    with Site() as site:
        a, old = site.cluster(TODAY, previous)
        for host in (a, old):
            host.ask("register", service="shop", id="shop", lifetime=["static"])
        with Disco(a.socket, timeout=DEADLINE) as disco:
            assert disco.wait_turn(reason="kernel", until_boot=True, timeout=DEADLINE) == []
        assert state(old) == "maint"
        a.stop()

        c = site.host("c").start(TODAY, "--join", old.bind)
        wait_until(lambda: "a" in c.ask("status")["turns"])
        a.start(previous).wait_caught_up()
        assert state(a) == "maint"
        with Disco(c.socket, timeout=DEADLINE) as disco:
            with pytest.raises(TimeoutExpired, match=r"a has a turn \(kernel\)"):
                disco.wait_turn(timeout=2)

            previous.discoctl(a, "maint", "off")

            assert disco.wait_turn(timeout=DEADLINE) == []
        wait_until(lambda: state(old) == "passing")
        assert [it.dropped() for it in (a, old, c)] == [{}] * 3


@pytest.mark.parametrize("is_upgrade", [True, False])
def test_an_upgrade_or_a_rollback_within_a_job_does_not_hold_its_turn(code_of, is_upgrade):
    before, after = (code_of(PREVIOUS), TODAY)[:: 1 if is_upgrade else -1]
    with (
        Site() as site,
        socket.create_server(("127.0.0.1", 0)) as web,
        socket.socket(type=socket.SOCK_DGRAM) as dns,
    ):
        host, peer = site.cluster(before, code_of(PREVIOUS))  # the peer has to confirm the end
        dns.bind(("127.0.0.1", 0))
        with Disco(host.socket, timeout=DEADLINE) as disco:
            for name, server in (("web", web), ("dns", dns)):
                place = {"address": "127.0.0.1", "port": server.getsockname()[1]}
                disco.register(name, check=Check.exec(["true"]), static=True, hold=False, **place)
                disco.wait(name, timeout=DEADLINE)
            disco.register("worker", check=Check.exec(["true"]), static=True, hold=False)
            disco.wait("worker", timeout=DEADLINE)
        peer.ask("register", service="worker", id="worker", lifetime=["static"])
        words = ["--socket", host.socket, "turn", "--keep=web=0", "--keep=dns=0", "--drain=0s"]
        words += ["--settle=0s", "--", "sh", "-c", "echo runs; cat"]
        with Running([*TODAY.command("discoctl"), *words], stdin=subprocess.PIPE) as job:
            job.line("^runs")
            host.stop()
            host.start(after)

            job.process.stdin.close()

            assert job.code() == 0
        wait_until(lambda: host.ask("status")["turns"] == peer.ask("status")["turns"] == {})


@pytest.mark.parametrize(
    ("is_agent_previous", "cause"), [(False, "services are back: shop"), (True, "discoctl doctor")]
)
def test_a_job_of_the_other_release_tells_that_its_host_is_not_back(
    code_of, is_agent_previous, cause
):
    agent, cli = (code_of(PREVIOUS), TODAY)[:: 1 if is_agent_previous else -1]
    with Site() as site:
        (host,) = site.cluster(agent)
        place = {"address": "192.0.2.1", "port": 80}
        host.ask("register", service="shop", id="shop", lifetime=["static"], **place)
        discoctl = [*cli.command("discoctl"), "--socket", host.socket]
        options = ["--keep=shop=0", "--drain=0s", "--settle=0s", "--back-within=2s"]

        with Running([*discoctl, "turn", *options, "--", *discoctl, "deregister", "shop"]) as job:
            assert (job.code(), cause in job.lines[-1]) == (5, True)

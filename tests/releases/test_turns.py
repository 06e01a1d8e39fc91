"""Turns at maintenance beside agents of the previous release, and over a rollback."""

import pytest

from discoagent import Disco, TimeoutExpired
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

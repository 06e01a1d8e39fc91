"""Traffic rules beside an agent of the previous release, and over a rollback."""

from signal import SIGKILL, SIGTERM

import pytest

from discoagent.client import Disco
from tests.agent.harness import Raw
from tests.releases.known import PREVIOUS
from tests.releases.running import TODAY, Site
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.releases
OWN = {"passing": 5, "warning": 2}


def shown(host):
    with Raw(host.socket) as raw:
        return {it.node: (it.state, it.weights["passing"]) for it in raw.list("api")}


@pytest.mark.parametrize("end", [SIGTERM, SIGKILL], ids=str)
def test_an_old_agent_is_named_and_a_rollback_finds_the_own_values(code_of, end):
    with Site() as site:
        a, b, old = hosts = site.cluster(TODAY, TODAY, code_of(PREVIOUS))
        for host in hosts:
            host.ask("register", service="api", port=80, lifetime=["static"], weights=OWN)
        wait_until(lambda: len(shown(a)) == len(hosts))
        disco = site.enter_context(Disco(a.socket, timeout=DEADLINE))

        disco.pause_traffic("api", node="b")
        change = disco.weight_traffic("api", 19)

        assert change["applied"] == ["a", "b"]
        assert change["missing"] == [{"node": "c", "why": "too-old"}]
        ruled = {"a": ("passing", 19), "b": ("maint", 19), "c": ("passing", 5)}
        wait_until(lambda: all(shown(it) == ruled for it in hosts))

        b.stop(end)
        b.start(code_of(PREVIOUS))
        wait_until(lambda: all(shown(it)["b"] == ("passing", 5) for it in hosts))
        assert disco.traffic()["missing"] == [{"node": it, "why": "too-old"} for it in "bc"]

        b.stop(end)
        b.start(TODAY)
        wait_until(lambda: all(shown(it) == ruled for it in hosts))
        assert old.dropped() == {}

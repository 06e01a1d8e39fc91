"""Traffic rules beside an agent of the previous release, and over a rollback."""

from signal import SIGKILL, SIGTERM

import pytest

from discoagent.client import Disco
from discoagent.model.cluster_key import ClusterKey
from tests.agent.harness import Raw, own_loopback
from tests.releases.known import PREVIOUS
from tests.releases.running import TODAY, Site
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.releases
OWN = {"passing": 5, "warning": 2}


def shown(host):
    with Raw(host.socket) as raw:
        return {it.node: (it.state, it.weights["passing"]) for it in raw.list("api")}


@pytest.mark.parametrize("end", [SIGTERM, SIGKILL], ids=str)
def test_rules_hold_in_a_mixed_cluster_and_over_a_rollback(code_of, end):
    with Site() as site:
        a, b, old = hosts = site.cluster(TODAY, TODAY, code_of(PREVIOUS))
        for host in hosts:
            host.ask("register", service="api", port=80, lifetime=["static"], weights=OWN)
        wait_until(lambda: all(len(shown(it)) == len(hosts) for it in hosts))
        disco = site.enter_context(Disco(a.socket, timeout=DEADLINE))

        def all_show(expected):
            wait_until(lambda: all(shown(it) == expected for it in hosts))

        old.ask("change-traffic", action="pause", service="api", node="b")
        wait_until(lambda: disco.traffic()["rules"])
        change = disco.weight_traffic("api", 19)

        assert (change["applied"], change["missing"]) == (["a", "b", "c"], [])
        ruled = {"a": ("passing", 19), "b": ("maint", 19), "c": ("passing", 19)}
        all_show(ruled)

        for code in (code_of(PREVIOUS), TODAY, code_of(PREVIOUS)):
            b.stop(end)
            b.start(code)
            b.wait_caught_up()
            all_show(ruled)

        disco.resume_traffic("api", node="b")
        disco.weight_traffic("api", None)
        all_show(dict.fromkeys("abc", ("passing", 5)))
        assert {it.weights["warning"] for it in disco.list("api")} == {OWN["warning"]}
        assert old.dropped() == {}


def test_a_rollback_and_an_upgrade_keep_the_rules_and_a_move_drops_them(code_of):
    """The previous release does not store the rules' cluster, and may have got other settings."""
    with Site(keyed=True) as site:
        host, key_file = site.host("a"), site.directory / "cluster.key"

        def rules_after_start(code, seed, *, new_key=False):
            if new_key:
                key_file.write_text(ClusterKey.new().to_text())
            host.start(code, "--join", f"{own_loopback()}:{seed}")
            rules = host.ask("traffic")["rules"]
            host.stop()
            return [it["service"] for it in rules]

        host.start(TODAY)
        host.ask("change-traffic", action="pause", service="api", force=True, in_advance=True)
        host.stop()

        assert rules_after_start(code_of(PREVIOUS), 1) == ["api"]
        assert rules_after_start(code_of(PREVIOUS), 1, new_key=True) == ["api"]
        assert rules_after_start(TODAY, 1) == ["api"]
        assert rules_after_start(TODAY, 3, new_key=True) == []
        assert rules_after_start(code_of(PREVIOUS), 3) == []

"""Forgetting by an inventory, and a host from an old template, beside the previous release."""

import pytest

from discoagent.model.cluster_key import ClusterKey
from tests.releases.known import PREVIOUS
from tests.releases.running import TODAY, Site, send_change
from tests.waiting import wait_until

pytestmark = pytest.mark.releases


def states(host):
    return {it["node"]: it["state"] for it in host.ask("members")["members"]}


@pytest.mark.parametrize("is_known", [True, False])
def test_the_previous_release_forgets_an_unlisted_node_and_its_turn(code_of, is_known):
    with Site() as site:
        old, b, gone = site.cluster(code_of(PREVIOUS), TODAY, code_of(PREVIOUS))
        wait_until(lambda: len(states(gone)) == 3 and not gone.ask("take-turn")["waiting"])
        gone.ask("leave")
        wait_until(lambda: states(old)["c"] == states(b)["c"] == "left")
        if not is_known:
            b.stop()
            b.start(TODAY, "--join", old.bind).wait_caught_up()

        said = TODAY.discoctl(b, "forget", "--unless-listed", "--", "echo", "a", "b")

        assert said.startswith("c is forgotten")
        wait_until(lambda: "c" not in states(old) and not old.ask("status")["turns"])
        assert [it.dropped() for it in (old, b)] == [{}] * 2


def test_a_host_from_an_old_template_joins_the_previous_release(code_of):
    new = ClusterKey(b"n" * 32)
    with Site(keyed=True) as site:
        (old,) = site.cluster(code_of(PREVIOUS))
        former = old.ask("status")["key"]
        for action, key in (("install", new.word), ("use", new.fingerprint), ("remove", former)):
            assert not old.ask("change-keys", action=action, key=key)["lagging"]
        with (site.directory / "cluster.key").open("a") as template:
            template.write(new.to_text())

        host = site.host("b").start(TODAY, "--join", old.bind)

        send_change(host, "web", [old])
        TODAY.discoctl(host, "converged", "--wait", "1m")
        wait_until(lambda: host.ask("keys")["nodes"][1]["installed"] == [new.fingerprint])

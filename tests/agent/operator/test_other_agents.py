"""`doctor` on a peer whose agent runs, but with another name, key or datacenter."""

import pytest

from tests.agent.harness import STEADY, Cluster
from tests.agent.keys.test_key_choice import K0, K1, Hosts
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

LASTING = {**STEADY, "timing.restart_grace": "10m"}


def findings(agent, subject):
    return [f"{text}; {advice}" for it, _, text, advice in agent.findings() if it == subject]


def test_a_former_name_is_not_said_to_hang():
    with Cluster("a", "b", settings=LASTING) as cluster:
        address = cluster["b"].bind
        cluster["b"].stop()
        cluster.start("renamed", bind=address)

        (found,) = findings(cluster["a"], "peer b")

    assert "is now the address of renamed" in found
    assert "`discoctl forget b`" in found


def test_a_peer_with_another_key_is_not_said_to_hang():
    with Hosts() as hosts:
        a = hosts.add("a", K0, settings=LASTING)
        hosts.add("b", K0, settings=LASTING)
        hosts.wait_for_use("ab", K0)
        hosts.reload("b", K1)

        wait_until(lambda: "accepts none of this agent's" in "".join(findings(a, "peer b")))

        hosts.reload("b", K0)
        wait_until(lambda: not findings(a, "peer b"))


def test_a_peer_that_lacks_the_forced_key_is_not_blamed_on_the_firewall():
    with Hosts() as hosts:
        a = hosts.add("a", K0, K1, settings=LASTING)
        hosts.add("b", K0, settings=LASTING)
        hosts.wait_for_use("ab", K0)
        hosts.change("use", K1.fingerprint, force=True)

        (found,) = findings(a, "peer b")

    assert "lacks the cluster key with which this agent listens" in found


def test_another_datacenter_is_named():
    with Cluster("a") as cluster:
        cluster.start("b", settings={"datacenter": "DC1"})
        cluster.start("c", settings={"datacenter": "west"})

        (found,) = wait_until(lambda: findings(cluster["a"], "datacenter"))

    assert found.startswith("`datacenter` is dc1 here, but west on c;")

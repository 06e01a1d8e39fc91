"""Refusals for keys whose connections have ended before a busy agent could read their address."""

from unittest.mock import Mock

import pytest

from discoagent.agent.peers.key_refusals import LOOKS_IN_ROTATION, KeyRefusals
from discoagent.core.effects import NodeState
from discoagent.mesh.curve import WRONG_KEY, Keys, NodeKey, refused_inbound
from tests.agent.harness import wait_until
from tests.agent.keyed import KeyedCluster
from tests.agent.peers.test_known_peers import wait_until_stored
from tests.agent.test_rotation import NEW, OLD, change

NAMED, UNNAMED = (refused_inbound(host, WRONG_KEY, NEW) for host in ("10.0.0.2", None))


@pytest.mark.thorough
def test_a_node_without_join_returns_during_a_rotation():
    """It gives up after two attempts, so the peer must connect to it."""
    with KeyedCluster() as cluster:
        a = cluster.start("a", program="tests.agent.programs.no_addresses")
        x = cluster.start("x")
        wait_until_stored(cluster)
        with a.raw() as asker, x.raw() as at_x:
            at_x.ask("leave")
            x.wait()
            wait_until(lambda: asker.states()["x"] == "left")
            change(asker, "install", NEW.word)
            change(asker, "use", NEW.fingerprint)

        x = cluster.start("x", join=[])

        wait_until(lambda: x.status()["key"] == NEW.fingerprint)
        cluster.wait_acquainted()


def after(events, keys=(NEW, OLD)):
    """Return the driver of an agent with one peer that is alive, and one that has left."""
    driver = Mock()
    driver.members.return_value = [
        Mock(endpoint="10.0.0.2:7000", state=NodeState.ALIVE),
        Mock(endpoint="10.0.0.3:7000", state=NodeState.LEFT),
    ]
    refusals = KeyRefusals(driver, lambda: Keys(keys, NodeKey.new()), ())
    actions = {
        "named": lambda: refusals.refused(NAMED),
        "unnamed": lambda: refusals.refused(UNNAMED),
        "admitted": lambda: refusals.admitted(NAMED.peer),
        "look": refusals.look,
    }
    for event in events.split() + ["look"] * LOOKS_IN_ROTATION:
        actions[event]()
    return driver


def test_a_single_attempt_is_logged():
    driver = after("unnamed", keys=(NEW,))

    text = f"an unknown address was refused: its cluster key is not ours ({NEW.fingerprint})"
    driver.log.stray.assert_called_once_with(UNNAMED.peer, text)
    driver.log.key_refused.assert_not_called()
    driver.greet.assert_not_called()


def test_lasting_attempts_are_a_finding():
    driver = after("unnamed look " * LOOKS_IN_ROTATION)

    driver.log.key_refused.assert_called_once_with(UNNAMED, LOOKS_IN_ROTATION)


@pytest.mark.parametrize("events", ["unnamed look admitted", "admitted look unnamed"])
def test_a_peer_that_offers_its_keys_in_turn_is_not_reported(events):
    driver = after(events)

    driver.log.stray.assert_not_called()
    driver.log.key_refused.assert_not_called()


def test_many_attempts_in_a_rotation_greet_the_absent_once():
    after("admitted unnamed " * 100).greet.assert_called_once_with(["10.0.0.3:7000"])


@pytest.mark.parametrize("events", ["unnamed look named", "named look unnamed"])
def test_a_host_whose_address_was_read_once_is_reported_only_by_it(events):
    after(events).log.stray.assert_called_once_with(NAMED.peer, NAMED.text)

"""Refusals for keys whose connections have ended before a busy agent could read their address."""

import pytest

from discoagent.agent.log.effects import REMEDIES, EffectLog
from discoagent.agent.peers.key_refusals import DELAY_TICKS_IN_ROTATION, KeyRefusals
from discoagent.core.effects import NodeState
from discoagent.core.entry import ReplicaId
from discoagent.core.member_reports import MemberView
from discoagent.mesh.curve import WRONG_KEY, Keys, NodeKey, refused_inbound
from tests.agent.keyed import KeyedCluster
from tests.agent.keys.test_rotation import NEW, OLD, change
from tests.agent.peers.test_known_peers import wait_until_stored
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

NAMED, UNNAMED = (refused_inbound(host, WRONG_KEY, NEW) for host in ("10.0.0.2", None))
HARMLESS = "that is harmless unless it goes on trying"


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


class Driver:
    """That of an agent with one peer that is alive, and one that has left. Its log is real."""

    def __init__(self):
        self.log = EffectLog(lambda: 0.0, lambda: False)
        self.greeted = []

    def members(self):
        return [
            MemberView(ReplicaId(f"n{it}", 1), f"10.0.0.{it}:7000", state, 0, 0.0, None)
            for it, state in ((2, NodeState.ALIVE), (3, NodeState.LEFT))
        ]

    def greet(self, endpoints):
        self.greeted += endpoints


def play(events, keys=(NEW, OLD)):
    """Let the events happen and all waits end; return the endpoints that were greeted."""
    driver = Driver()
    refusals = KeyRefusals(driver, lambda: Keys(keys, NodeKey.new()), ())
    actions = {
        "named": lambda: refusals.on_refused(NAMED),
        "unnamed": lambda: refusals.on_refused(UNNAMED),
        "admitted": lambda: refusals.on_host_authenticated(NAMED.peer),
        "look": refusals.tick,
    }
    for event in events.split() + ["look"] * DELAY_TICKS_IN_ROTATION:
        actions[event]()
    driver.log.close()
    return driver.greeted


@pytest.mark.quick
def test_a_single_attempt_is_logged(caplog):
    assert play("unnamed", keys=(NEW,)) == []

    text = f"an unknown address was refused: its cluster key is not ours ({NEW.fingerprint})"
    assert caplog.messages == [f"{text}; {HARMLESS}"]


def test_lasting_attempts_are_reported_with_a_remedy(caplog):
    play("unnamed look " * DELAY_TICKS_IN_ROTATION)

    (line,) = caplog.messages
    assert line.startswith(UNNAMED.text)
    assert REMEDIES["key"] in line


@pytest.mark.parametrize("events", ["unnamed look admitted", "admitted look unnamed"])
def test_a_peer_that_offers_its_keys_in_turn_is_not_reported(caplog, events):
    play(events)

    assert caplog.messages == []


def test_many_attempts_in_a_rotation_greet_the_absent_once():
    assert play("admitted unnamed " * 100) == ["10.0.0.3:7000"]


@pytest.mark.parametrize("events", ["unnamed look named", "named look unnamed"])
def test_a_host_whose_address_was_read_once_is_reported_only_by_it(caplog, events):
    play(events)

    assert caplog.messages == [f"{NAMED.text}; {HARMLESS}"]

"""Deliberate bugs of the guard: the stories of splits notice."""

from functools import partial

import pytest

from discoagent.core.failure_detector import FailureDetector
from discoagent.core.isolation import IsolationGuard
from discoagent.core.peer import Peer
from tests.sim import test_guard
from tests.sim.mutation import Mutants, rewrite

mutants = Mutants()
split_of_five = partial(test_guard.test_a_split_of_twelve_seconds, 3, 2, "smaller")


@mutants.caught_by(split_of_five)
def no_guard(patch: pytest.MonkeyPatch) -> None:
    """Silent nodes are down even if most nodes are silent."""
    patch.setattr(IsolationGuard, "protects", lambda *_: False)


@mutants.caught_by(test_guard.test_three_of_five_really_die)
def guard_for_ever(patch: pytest.MonkeyPatch) -> None:
    """No node is ever down while most nodes are silent."""
    patch.setattr(IsolationGuard, "protects", lambda self, *_: self.is_isolated)


@mutants.caught_by(partial(test_guard.test_a_split_of_twelve_seconds, 2, 2, ""))
def the_guard_acts_in_small_clusters(patch: pytest.MonkeyPatch) -> None:
    """The rule for isolation already applies with three peers."""
    patch.setattr("discoagent.core.isolation.PEERS_MIN", 3)


@mutants.caught_by(test_guard.test_those_that_follow_more_slowly)
def no_moment_for_the_rest(patch: pytest.MonkeyPatch) -> None:
    """As soon as half of the nodes have returned, the rest is down."""
    patch.setattr("discoagent.core.isolation.REPRIEVE", 0.0)


@mutants.caught_by(test_guard.test_half_of_a_cluster_stays_away)
def a_moment_without_end(patch: pytest.MonkeyPatch) -> None:
    """After an isolation the remaining silent nodes are given too much time."""
    patch.setattr("discoagent.core.isolation.REPRIEVE", 10.0)


@mutants.caught_by(test_guard.test_refusals_are_no_silence)
def refusals_are_silence(patch: pytest.MonkeyPatch) -> None:
    """A refused connection counts as silence."""
    patch.setattr(
        "discoagent.core.isolation._silence", lambda peer, now: now - peer.liveness.alive_at
    )


@mutants.caught_by(
    partial(test_guard.test_a_steady_fault_gives_a_steady_state, "crash", 5, 1, 15.0, 1)
)
def old_refusals_alone_isolate(patch: pytest.MonkeyPatch) -> None:
    """An agent is isolated although no dial has failed."""
    patch.setattr("discoagent.core.isolation._may_be_out_of_reach", lambda _: True)


@mutants.caught_by(test_guard.test_a_cut_while_all_peers_restart_removes_nothing)
def a_refusal_outweighs_later_failures(patch: pytest.MonkeyPatch) -> None:
    """A host whose port has refused never counts as out of reach."""
    patch.setattr(
        "discoagent.core.isolation._may_be_out_of_reach", lambda peer: not peer.is_refusing
    )


@mutants.caught_by(test_guard.test_farewells_are_no_silence)
def farewells_are_silence(patch: pytest.MonkeyPatch) -> None:
    """A node that announced its stop counts as silent."""

    def count_silent(self: IsolationGuard, doubtful: list[Peer], now: float) -> None:
        said: list[Peer] = [
            peer for peer in self._members.peers.values() if peer.liveness.is_stopping
        ]
        for peer in said:
            peer.liveness.is_stopping = False
        original(self, doubtful, now)
        for peer in said:
            peer.liveness.is_stopping = True

    original = IsolationGuard.count_silent
    patch.setattr(IsolationGuard, "count_silent", count_silent)


@mutants.caught_by(test_guard.test_one_that_restarts_while_we_are_cut_off)
def the_guard_holds_the_suspect_alone(patch: pytest.MonkeyPatch) -> None:
    """During an isolation, a node whose port refused before is down."""

    def holds(self: IsolationGuard, peer: Peer, now: float) -> bool:
        return peer.port.refused_since == float("-inf") and original(self, peer, now)

    original = IsolationGuard.protects
    patch.setattr(IsolationGuard, "protects", holds)


@mutants.caught_by(test_guard.test_nothing_is_forgotten_meanwhile)
def it_is_forgotten_all_the_same(patch: pytest.MonkeyPatch) -> None:
    """Nodes are forgotten even during an isolation."""
    rewrite(
        patch, FailureDetector, "_forget_if_expired", "self.isolation_guard.is_isolated", "False"
    )


@pytest.mark.parametrize("name", mutants.params())
def test_a_mutant_is_caught(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The story that it breaks fails."""
    mutants.demand(name, monkeypatch)

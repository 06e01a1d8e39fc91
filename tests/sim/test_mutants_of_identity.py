"""Deliberate bugs in the rules for duplicated incarnations: each breaks its story."""

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from discoagent.core import entry
from discoagent.core.dispatch import Dispatcher
from discoagent.core.effects import Effect
from discoagent.core.greeter import Greeter
from discoagent.core.handshake import Handshake
from discoagent.core.identity import Identities
from discoagent.core.membership import Membership
from discoagent.core.messages import Heartbeat, Hello, MemberReport
from discoagent.core.name_conflict import NameConflictResolver
from discoagent.core.peer import Peer
from discoagent.core.third_party_reports import ThirdPartyReports
from discoagent.core.timing import Timing
from tests.core import test_handshake, test_incarnation
from tests.core.cluster import Cluster
from tests.core.vocabulary import A
from tests.sim import test_copies
from tests.sim.mutation import Mutants, Story

mutants = Mutants()


def in_a_cluster(test: Callable[[Cluster], None]) -> Story:
    """Return a test of the core as a story."""
    return lambda: test(Cluster())


@mutants.caught_by(in_a_cluster(test_incarnation.TestSnapshots().test_that_did_nothing_since))
def a_beat_that_is_behind_is_late(patch: pytest.MonkeyPatch) -> None:
    """A heartbeat number that is far behind is always taken for a late message."""
    patch.setattr("discoagent.core.dispatch.BEATS_LATE", 10**9)


@mutants.caught_by(
    in_a_cluster(
        test_incarnation.TestForgeries().test_a_delta_that_ends_at_a_huge_clock_displaces_no_owner
    )
)
def a_clock_that_is_behind_is_late(patch: pytest.MonkeyPatch) -> None:
    """A clock that is behind is always taken for a late message."""

    def doubt(self: Dispatcher, peer: Peer, heartbeat: Heartbeat, now: float) -> list[Effect]:
        return original(self, peer, heartbeat._replace(clock=peer.clock_at_heartbeat), now)

    original = Dispatcher._notify_if_behind
    patch.setattr(Dispatcher, "_notify_if_behind", doubt)


@mutants.caught_by(
    in_a_cluster(test_incarnation.TestSnapshots().test_that_was_taken_a_moment_before)
)
def equal_dots_are_equal_entries(patch: pytest.MonkeyPatch) -> None:
    """The hash of a chain covers only the dots, not the entries."""
    patch.setattr("discoagent.core.chain.crc32", lambda _body: 0)


@mutants.caught_by(in_a_cluster(test_incarnation.TestSnapshots().test_that_did_nothing_since))
def nobody_knows_more_of_us(patch: pytest.MonkeyPatch) -> None:
    """An agent ignores reports on its current incarnation."""

    def about_us(self: ThirdPartyReports, told: MemberReport, now: float) -> list[Effect]:
        return [] if told.replica == self._members.id else original(self, told, now)

    original = ThirdPartyReports.on_report_of_us
    patch.setattr(ThirdPartyReports, "on_report_of_us", about_us)


@mutants.caught_by(
    test_incarnation.TestNumbers().test_a_new_incarnation_is_higher_than_all_known_ones_and_random
)
def one_above_is_enough(patch: pytest.MonkeyPatch) -> None:
    """Two agents that start from one image take the same incarnation."""
    patch.setattr(entry, "RANDOM_BELOW", 1)


@mutants.caught_by(
    in_a_cluster(test_incarnation.TestForgeries().test_a_hello_of_a_huge_incarnation_burns_no_name)
)
def every_number_is_believed(patch: pytest.MonkeyPatch) -> None:
    """Any incarnation is accepted, up to the highest possible number."""
    patch.setattr(Membership, "believes", lambda *_: True)


@mutants.caught_by(lambda: test_handshake.TestRefusing().test_a_copy_of_another_host(_handshake()))
def an_agent_may_move(patch: pytest.MonkeyPatch) -> None:
    """One incarnation may send a Hello from two endpoints."""

    def is_name_taken(self: Membership, replica: Any, *rest: Any) -> bool:
        peer = self.peers.get(replica.node)
        return peer is not None and peer.replica != replica and original(self, replica, *rest)

    original = Membership.is_name_taken
    patch.setattr(Membership, "is_name_taken", is_name_taken)


@mutants.caught_by(
    lambda: test_handshake.TestRefusing().test_a_copy_of_our_host(
        _handshake(), Hello(1, "home", "x:1", (1, 1))
    )
)
def every_hello_of_ours_was_sent_by_us(patch: pytest.MonkeyPatch) -> None:
    """A Hello with our own replica id is always taken for our own."""
    patch.setattr(Handshake, "_on_own_hello", lambda *_: [])


@mutants.caught_by(
    in_a_cluster(
        test_incarnation.TestNames().test_a_host_that_crashed_and_moved_at_once_is_admitted
    )
)
def a_fresh_sign_proves_that_a_peer_runs(patch: pytest.MonkeyPatch) -> None:
    """A name is refused without probing the node that has it."""
    patch.setattr(Dispatcher, "_on_hello", lambda self, *rest: self._answer_hello(*rest))


@mutants.caught_by(partial(test_copies.test_a_restored_snapshot_of_a_node_that_has_left, 1.0))
def a_node_that_has_left_knows_it(patch: pytest.MonkeyPatch) -> None:
    """An incarnation that has left does not run any more, so its messages are late."""
    patch.setattr(Membership, "has_left", lambda *_: False)


@mutants.caught_by(partial(test_copies.test_a_clone_on_the_other_side_of_a_split, True))
def a_refusal_ends_every_clone(patch: pytest.MonkeyPatch) -> None:
    """Two agents with one name and key need not settle it between them."""
    patch.setattr(NameConflictResolver, "on_clone_hello", lambda *_: [])


@mutants.caught_by(partial(test_copies.test_a_clone_on_the_other_side_of_a_split, True))
def clones_have_a_peer_in_common(patch: pytest.MonkeyPatch) -> None:
    """A report on a namesake is not passed on to the node with that name."""
    patch.setattr(ThirdPartyReports, "_is_namesake", lambda *_: False)


@mutants.caught_by(partial(test_copies.test_a_clone_ends_and_its_original_stays, True, True))
def the_advertised_endpoint_is_ours(patch: pytest.MonkeyPatch) -> None:
    """An agent never greets the endpoint that it advertises."""
    patch.setattr(Greeter, "greet_own_endpoint", lambda *_: [])


@mutants.caught_by(test_copies.test_a_namesake_with_another_key_ends_no_agent)
def any_key_proves_a_clone(patch: pytest.MonkeyPatch) -> None:
    """A member that uses our name can end this agent."""
    patch.setattr(Identities, "is_clone", lambda self, it, _: it.node == self._members.id.node)


def _handshake() -> Handshake:
    return Handshake(Membership(A, "home", "a:1", Timing()))


@pytest.mark.parametrize("name", mutants.params())
def test_a_mutant_is_caught(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The story that it breaks fails."""
    mutants.demand(name, monkeypatch)

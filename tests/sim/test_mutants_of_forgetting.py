"""Deliberate bugs of forgetting: its stories notice."""

from dataclasses import replace
from typing import Any

import pytest

from discoagent.core.entry import Cause, Entry, ReplicaId
from discoagent.core.membership import Membership
from discoagent.core.peer import Peer
from discoagent.core.removal import MemberRemoval, PendingRemoval
from tests.sim import test_forgetting
from tests.sim.mutation import Mutants

mutants = Mutants()


@mutants.caught_by(test_forgetting.test_one_that_is_down)
def a_verdict_stays_at_home(patch: pytest.MonkeyPatch) -> None:
    """Only the agent that received a forget request applies it."""
    patch.setattr(MemberRemoval, "apply_requests", lambda *_: [])


@mutants.caught_by(test_forgetting.test_a_forgotten_node_that_was_only_cut_off_returns)
def a_verdict_bans(patch: pytest.MonkeyPatch) -> None:
    """A node that an operator has forgotten can never return."""

    def forget(self: Membership, peer: Peer, evidence: str, cause: Cause, now: float) -> object:
        effects = original(self, peer, evidence, cause, now)
        former = self.forgotten[peer.replica.node]
        self.forgotten[peer.replica.node] = replace(former, closed=True)
        return effects

    original = Membership.forget
    patch.setattr(Membership, "forget", forget)


@mutants.caught_by(test_forgetting.test_one_agent_still_reaches_it)
def who_is_alive_is_forgotten(patch: pytest.MonkeyPatch) -> None:
    """A forget request also applies to nodes that are alive."""

    def honour(self: MemberRemoval, node: str, pending: PendingRemoval, now: float) -> object:
        del self.pending[node]
        peer = self._members.peers.get(node)
        cause = Cause("node-forgotten", pending.actor, 0)
        return [] if peer is None else self._members.forget(peer, "", cause, now)

    patch.setattr(MemberRemoval, "_apply", honour)


@mutants.caught_by(test_forgetting.test_a_short_silence_does_not_make_a_request_count)
def a_sign_of_life_voids_nothing(patch: pytest.MonkeyPatch) -> None:
    """A heartbeat does not cancel a forget request, which then applies at the next silence."""
    patch.setattr(
        "discoagent.core.removal._is_obsolete",
        lambda peer, pending: peer.replica.incarnation > pending.replica.incarnation,
    )


@mutants.caught_by(test_forgetting.test_its_next_incarnation_is_welcome)
@mutants.found_in_world(seed=14, check="agreement")
def a_verdict_is_on_a_name(patch: pytest.MonkeyPatch) -> None:
    """A forget request applies to all incarnations of the node."""

    def learn(self: Membership, replica: ReplicaId, *rest: Any, **more: Any) -> object:
        if replica.node in self.forgotten:
            return None, []
        return original(self, replica, *rest, **more)

    original = Membership.learn
    patch.setattr(Membership, "learn", learn)


@mutants.caught_by(test_forgetting.test_a_request_expires)
def verdicts_are_kept_for_ever(patch: pytest.MonkeyPatch) -> None:
    """Forget requests never expire."""
    patch.setattr(MemberRemoval, "tick", lambda self, now: self.apply_requests(now))


@mutants.caught_by(test_forgetting.test_an_agent_that_was_away_applies_it_later)
@mutants.found_in_world(seed=14, check="chains are their owners history")
def verdicts_are_not_in_the_chain(patch: pytest.MonkeyPatch) -> None:
    """A forget request is pushed once but is not part of the chain."""

    def put(self: Any, entry: Entry, cause: Cause) -> object:
        before = original(self, entry, cause)
        if isinstance(entry.body, ReplicaId):
            segment = self.ring._segments[-1]
            self.ring._segments[-1] = replace(segment, until=segment.until)
            self.index.pop((entry.kind, entry.name))
        return before

    from discoagent.core.chain import Chain

    original = Chain.put
    patch.setattr(Chain, "put", put)


@mutants.caught_by(test_forgetting.test_five_that_are_forgotten_one_after_another)
@mutants.found_in_world(seed=3, check="silence")
def the_down_are_in_the_digest(patch: pytest.MonkeyPatch) -> None:
    """Nodes that are down are part of the digests."""

    def note_change(self: Membership, peer: Peer) -> None:
        replica = peer.replica
        self.digests.count(replica.node, peer.node.hash, replica.incarnation, peer.node.chain.clock)

    patch.setattr(Membership, "note_change", note_change)


@mutants.caught_by(test_forgetting.test_an_agent_that_is_behind_revives_no_node)
def the_forgotten_are_told_of(patch: pytest.MonkeyPatch) -> None:
    """Reports of peers bring back forgotten nodes."""
    patch.setattr("discoagent.core.peer.ForgottenMember.bans", lambda *_, **__: False)


@pytest.mark.parametrize("name", mutants.params())
def test_a_mutant_is_caught(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The story that it breaks fails."""
    mutants.demand(name, monkeypatch)

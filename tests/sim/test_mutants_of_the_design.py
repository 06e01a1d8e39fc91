"""Deliberate bugs that earlier drafts of the protocol had, each rule of it that is not broken in
the other files.
"""

from dataclasses import replace
from functools import partial
from typing import Any

import pytest

from discoagent.core import anti_entropy, dispatch, index
from discoagent.core.chain import Chain
from discoagent.core.effects import (
    Answer,
    DialOutcome,
    Effect,
    EventKind,
    IncarnationTooLow,
    NodeState,
)
from discoagent.core.entry import UNKNOWN, Cause, Entry, ReplicaId
from discoagent.core.failure_detector import FailureDetector
from discoagent.core.former_peers import FormerPeers
from discoagent.core.handshake import Handshake
from discoagent.core.membership import Membership
from discoagent.core.messages import (
    WIRE,
    Delta,
    Hello,
    MemberReport,
    Page,
    Refusal,
    Standing,
    SyncChunk,
    Want,
)
from discoagent.core.peer import Peer, PendingQuestion
from discoagent.core.replica import Replica
from discoagent.core.sync import SnapshotAssembly, Sync
from discoagent.core.third_party_reports import ThirdPartyReports
from discoagent.core.timing import Timing
from discoagent.sim.host import Host
from tests.core import test_former_peers
from tests.core.vocabulary import A, B, entry, forget, join, meet, snapshot
from tests.sim import test_repair, test_restarts, test_silence, test_stories
from tests.sim.mutation import Mutants, Story, rewrite, seeds, seeds_from
from tests.sim.test_mutants_of_messages import scenario

mutants = Mutants()


# ---- restarts


@mutants.caught_by(test_restarts.test_other_entries_than_before)
def lives_are_matched_by_owner(patch: pytest.MonkeyPatch) -> None:
    """After a restart, a key with another owner is removed and added, not updated."""

    def resumed(dot: int, entry: Entry, before: Entry, cause: Cause | None) -> list[Any]:
        if entry.same_owner(before):
            return original(dot, entry, before, cause)
        return [
            (dot, EventKind.REMOVED, None, before, UNKNOWN),
            (dot, EventKind.ADDED, entry, None, cause or UNKNOWN),
        ]

    original = index._resumed
    patch.setattr(index, "_resumed", resumed)


@mutants.caught_by(test_stories.test_a_restart_is_no_event)
@mutants.found_in_world(seed=0, check="agreement")
def refs_are_made_from_the_dot(patch: pytest.MonkeyPatch) -> None:
    """The ref of a registration changes with each restart of the agent."""

    def put(self: Host, entry: Entry, cause: Cause) -> None:
        assert self.life is not None
        assert isinstance(entry.body, bytes)
        original(self, replace(entry, body=entry.body + b" %d" % self.life.clock), cause)

    original = Host.put
    patch.setattr(Host, "put", put)


def told_of_a_new_life_after_a_refusal() -> None:
    """Its port refused a second ago; the report of its next incarnation is older, and all that we
    have.
    """
    members = Membership(A, "home", "a:1", Timing())
    detector, peer = FailureDetector(members), meet(members, B)
    detector.dialler.on_link_down("b:1", 11.0)
    detector.on_dial_outcome("b:1", DialOutcome.REFUSED, 11.0)
    members.learn(ReplicaId("b", 2), "b:1", 1.6, 12.0, direct=False)

    effects = detector.tick(12.1)
    assert peer.state is NodeState.ALIVE, effects


@mutants.caught_by(told_of_a_new_life_after_a_refusal)
def refusals_of_an_earlier_life_count(patch: pytest.MonkeyPatch) -> None:
    """A refused connection still counts after the node has a new incarnation."""

    def begin(self: Peer, replica: ReplicaId) -> None:
        port = self.port
        known = port.refused_at, port.refused_since, port.is_mute, port.refusal_seen_by
        original(self, replica)
        port = self.port
        port.refused_at, port.refused_since, port.is_mute, port.refusal_seen_by = known

    original = Peer.begin_incarnation
    patch.setattr(Peer, "begin_incarnation", begin)


@mutants.caught_by(seeds)
@mutants.found_in_world(seed=5, check="tokens resume exactly")
def tokens_ignore_a_handover(patch: pytest.MonkeyPatch) -> None:
    """A token from a handover has the clock of the new incarnation, not 0."""

    def position(self: Replica, node: str) -> tuple[int, int] | None:
        held = self._members.index.nodes.get(node)
        if held is None or held.hidden:
            return None
        return held.chain.replica.incarnation, held.chain.clock

    patch.setattr(Replica, "position", position)


# ---- silence


@mutants.caught_by(test_silence.test_a_host_dies_while_answers_are_slow)
@mutants.found_in_world(seed=11, check="agreement")
def any_beat_is_news(patch: pytest.MonkeyPatch) -> None:
    """A report is a sign that a node is alive, even if its heartbeat number is not new."""

    def reported(self: FailureDetector, peer: Peer, told: MemberReport, *rest: Any) -> object:
        return original(
            self, peer, replace(told, beat=max(told.beat, peer.liveness.beat + 1)), *rest
        )

    original = FailureDetector.on_report
    patch.setattr(FailureDetector, "on_report", reported)


@mutants.caught_by(test_silence.test_an_answer_that_waited_during_a_pause)
def old_testimony_counts(patch: pytest.MonkeyPatch) -> None:
    """Answers to questions from before a pause of the agent still count."""

    def paused(self: FailureDetector, now: float) -> None:
        before = self._pause_ended_at
        original(self, now)
        self._pause_ended_at = before

    original = FailureDetector.on_pause
    patch.setattr(FailureDetector, "on_pause", paused)


@mutants.caught_by(test_silence.test_back_through_a_peer_that_cannot_catch_up)
@mutants.found_in_world(seed=150, check="clocks never fall")
def no_graves(patch: pytest.MonkeyPatch) -> None:
    """Nothing is remembered of a forgotten node."""

    def forget(self: Membership, peer: Peer, *rest: Any) -> object:
        effects = original(self, peer, *rest)
        del self.forgotten[peer.replica.node]
        return effects

    original = Membership.forget
    patch.setattr(Membership, "forget", forget)


# ---- repair


@mutants.caught_by(test_repair.test_useless_exchanges)
def no_back_off(patch: pytest.MonkeyPatch) -> None:
    """An exchange that brought nothing new is repeated immediately."""

    def ask(self: anti_entropy.AntiEntropy, peer: Peer, now: float) -> object:
        effects = original(self, peer, now)
        peer.digests.backoff_seconds = peer.digests.next_exchange_at = 0.0
        return effects

    original = anti_entropy.AntiEntropy._send_digest
    patch.setattr(anti_entropy.AntiEntropy, "_send_digest", ask)


@mutants.caught_by(seeds_from(110))
@mutants.found_in_world(seed=186, check="chains are their owners history")
def no_clock_floor(patch: pytest.MonkeyPatch) -> None:
    """A peer that is behind may complete a scan that another peer began."""

    def accept(self: SnapshotAssembly, page: Page) -> bool:
        self.floor = min(self.floor, page.clock)
        return original(self, page)

    def want(replica: ReplicaId, since: int, after: int, _floor: int) -> Want:
        return Want(replica, since, after)

    def state(self: SnapshotAssembly, live: tuple[tuple[int, int], ...]) -> dict[int, Entry]:
        dots = {dot for first, count in live for dot in range(first, first + count)}
        return {dot: entry for dot, entry in self.entries.items() if dot in dots}

    original = SnapshotAssembly.accept
    patch.setattr(SnapshotAssembly, "accept", accept)
    patch.setattr(SnapshotAssembly, "state", state)
    patch.setattr("discoagent.core.sync.Want", want)


@mutants.caught_by(test_repair.test_a_busy_owner_far_away)
def live_deltas_go_into_an_assembly(patch: pytest.MonkeyPatch) -> None:
    """Deltas that arrive during a scan are added to its pages."""

    def deltas(
        self: dispatch.Dispatcher, deltas: tuple[Delta, ...], sender: ReplicaId, now: float
    ) -> object:
        missing = self._sync._missing.get(sender.node)
        if missing is not None and missing.assembly is not None:
            for delta in deltas:
                missing.assembly.entries.update({dot: it for dot, (it, _) in delta.added.items()})
                missing.assembly.after = max(missing.assembly.entries, default=0)
                missing.assembly.floor = delta.until
        return original(self, deltas, sender, now)

    original = dispatch.Dispatcher._on_deltas
    patch.setattr(dispatch.Dispatcher, "_on_deltas", deltas)


@mutants.caught_by(partial(scenario, "phoenix-148-stale-transfer"))
@mutants.found_in_world(seed=3, check="events replay to what is shown")
def a_stale_transfer_is_taken(patch: pytest.MonkeyPatch) -> None:
    """A transferred chain replaces a newer one."""

    def chunk(self: Sync, chunk: SyncChunk, sender: ReplicaId, now: float) -> list[Effect]:
        effects = original(self, chunk, sender, now)
        for part in chunk.parts:
            peer = self._members.peers.get(part.replica.node)
            if isinstance(part, Delta) and peer and part.until < peer.node.chain.clock:
                peer.node.chain.ring.clear()
                peer.node.chain = Chain(part.replica, peer.node.chain.ring.budget)
                effects += self._members.joined(peer, peer.node.chain.join(part) or [], now)
        return effects

    original = Sync.chunk
    patch.setattr(Sync, "chunk", chunk)


@mutants.caught_by(partial(scenario, "phoenix-175-growth-on-update"))
@mutants.found_in_world(seed=0, check="chains are their owners history")
def updates_leave_the_old_version(patch: pytest.MonkeyPatch) -> None:
    """An update does not remove the previous version of the entry."""

    def put(self: Chain, entry: Entry, cause: Cause) -> object:
        if entry.shown:
            self.index.get((entry.kind, entry.name), {}).pop(entry.id, None)
        return original(self, entry, cause)

    original = Chain.put
    patch.setattr(Chain, "put", put)


# ---- names


def a_namesake_says_hello() -> None:
    """The known holder of the name was alive just now, at another endpoint: the newcomer is
    refused.
    """
    members = Membership(A, "home", "a:1", Timing())
    meet(members, B)
    hello = Hello(1, "home", "elsewhere:1", WIRE, (), 1)

    (answer, *_) = Handshake(members).on_hello(hello, ReplicaId("b", 2), 10.5)[1]
    assert isinstance(answer, Answer)
    assert isinstance(answer.message, Refusal)
    assert members.peers["b"].replica == B


@mutants.caught_by(a_namesake_says_hello)
def a_word_displaces_who_is_heard(patch: pytest.MonkeyPatch) -> None:
    """A newer incarnation replaces an active one even at another endpoint."""
    patch.setattr(Membership, "is_name_taken", lambda *_: False)


def a_namesake_is_told_of() -> None:
    """A report names a later incarnation of our name, alive at another endpoint: we must not start
    above it.
    """
    members = Membership(A, "home", "a:1", Timing())
    detector, handshake = FailureDetector(members), Handshake(members)
    third_party = ThirdPartyReports(members, detector, handshake.greeter, Sync(members))
    told = MemberReport(ReplicaId("a", 2), "elsewhere:1", 1, Standing.ALIVE, 300, 9, -1)

    effects = third_party.apply(told, PendingQuestion(1, 10.0, 10.0, "b"), "b", 10.1)[1]
    assert not any(isinstance(it, IncarnationTooLow) for it in effects)


@mutants.caught_by(a_namesake_is_told_of)
def endless_bumping(patch: pytest.MonkeyPatch) -> None:
    """Two nodes with the same name take higher incarnations in turn, for ever."""

    def own_name(self: ThirdPartyReports, told: MemberReport, _: float) -> list[Effect]:
        later = told.replica.incarnation > self._members.id.incarnation
        return [IncarnationTooLow(told.replica.incarnation)] if later else []

    patch.setattr(ThirdPartyReports, "on_report_of_us", own_name)


def a_restarting_node_has_moved() -> None:
    """It announced its restart, and comes back at another endpoint: its name is not in use."""
    members = Membership(A, "home", "a:1", Timing())
    FailureDetector(members).on_farewell(meet(members, B), 10.1)
    hello = Hello(1, "home", "elsewhere:1", WIRE, (), 1)

    Handshake(members).on_hello(hello, ReplicaId("b", 2), 10.5)
    assert members.peers["b"].replica == ReplicaId("b", 2)
    assert members.peers["b"].endpoint == "elsewhere:1"


@mutants.caught_by(a_restarting_node_has_moved)
def a_restarting_node_defends_its_name(patch: pytest.MonkeyPatch) -> None:
    """The name of a restarting node is in use at its former endpoint."""

    def is_name_taken(self: Membership, replica: ReplicaId, endpoint: str, now: float) -> bool:
        peer = self.peers.get(replica.node)
        return peer is not None and peer.endpoint != endpoint and now - peer.liveness.alive_at <= 2

    patch.setattr(Membership, "is_name_taken", is_name_taken)


# ---- forgetting


@mutants.caught_by(test_former_peers.test_a_start_dials_the_latest_first)
def the_oldest_are_dialled(patch: pytest.MonkeyPatch) -> None:
    """The oldest former peers are dialled, not the latest."""
    rewrite(patch, FormerPeers, "_trim", "-item[1].seen_ms", "item[1].seen_ms")


def forgotten_twice() -> None:
    """A node returns, is forgotten before it is shown, and returns: an old copy is not shown."""
    members = Membership(A, "home", "a:1", Timing())
    peer = meet(members, B)
    join(members, peer, snapshot(B, entry("1"), entry("2")))
    for _ in range(2):
        forget(members, peer)
        peer = meet(members, B)

    assert join(members, peer, snapshot(B, entry("1"))) == []
    assert len(join(members, peer, snapshot(B, entry("1"), entry("2")))) == 2


@mutants.caught_by(forgotten_twice)
def the_second_forgetting_remembers_less(patch: pytest.MonkeyPatch) -> None:
    """A node that is forgotten a second time may return with older entries."""

    def reap(self: Membership, peer: Peer, *rest: Any) -> object:
        peer.min_visible_clock = 0
        return original(self, peer, *rest)

    original = Membership.forget
    patch.setattr(Membership, "forget", reap)


@pytest.mark.parametrize("name", mutants.params())
def test_a_mutant_is_caught(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The story that it breaks fails."""
    mutants.demand(name, monkeypatch)


@pytest.mark.parametrize(
    "story",
    [
        told_of_a_new_life_after_a_refusal,
        a_namesake_says_hello,
        a_namesake_is_told_of,
        a_restarting_node_has_moved,
        forgotten_twice,
    ],
)
def test_a_story_holds(story: Story) -> None:
    """Each story passes without its bug."""
    story()

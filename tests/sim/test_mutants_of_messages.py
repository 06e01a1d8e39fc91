"""Deliberate bugs in questions, answers and reports: the stories of the simulator notice them."""

from dataclasses import replace
from functools import partial
from typing import Any

import pytest

from discoagent.core import chain, ring, sync, verdict
from discoagent.core.failure_detector import FailureDetector
from discoagent.core.greeter import Greeter
from discoagent.core.messages import MemberReport, Page
from discoagent.core.peer import NEVER, Peer, PendingQuestion
from discoagent.core.ring import weight_of
from discoagent.core.third_party_reports import ThirdPartyReports
from tests.scenarios.player import SCENARIOS, played
from tests.sim import test_repair, test_silence, test_stories
from tests.sim.mutation import Mutants, seeds_from

mutants = Mutants()


def scenario(name: str) -> None:
    """Play a golden scenario: what agents show has to be what is written."""
    (text,) = [path.read_text() for path in SCENARIOS if path.stem == name]
    assert played(text) == text


@mutants.caught_by(test_stories.test_a_stopped_process_raises_no_alarm)
@mutants.found_in_world(seed=6, check="agreement")
def a_refusal_outweighs_a_later_sign(patch: pytest.MonkeyPatch) -> None:
    """A refused connection counts even if a heartbeat arrived after it."""
    patch.setattr(verdict, "has_no_agent", lambda peer, _: peer.port.refused_at != NEVER)


@mutants.caught_by(test_silence.test_a_host_dies_while_answers_are_slow)
@mutants.found_in_world(seed=11, check="silence")
def ages_are_dated_by_arrival(patch: pytest.MonkeyPatch) -> None:
    """The age in a report counts from its arrival, and any heartbeat number counts as new."""

    def reported(
        self: FailureDetector, peer: Peer, told: MemberReport, asked: PendingQuestion, *rest: Any
    ) -> object:
        (_, now) = rest
        fresh = replace(told, beat=peer.liveness.beat + 1)
        return original(self, peer, fresh, asked._replace(sent_at=now), *rest)

    original = FailureDetector.on_report
    patch.setattr(FailureDetector, "on_report", reported)


@mutants.caught_by(test_stories.test_thirty_agents_that_boot_together)
def newcomers_do_not_greet_each_other(patch: pytest.MonkeyPatch) -> None:
    """An agent sends no Hello to nodes that it knows only from reports."""

    def stranger(self: ThirdPartyReports, *arguments: Any) -> Any:
        with pytest.MonkeyPatch.context() as silent:
            silent.setattr(Greeter, "greet", lambda *_: [])
            peer, effects = original(self, *arguments)
        if peer is not None:
            peer.handshake_done = True
        return peer, effects

    original = ThirdPartyReports._learn_incarnation
    patch.setattr(ThirdPartyReports, "_learn_incarnation", stranger)


@mutants.caught_by(partial(scenario, "newcomer"))
def a_welcome_names_nobody(patch: pytest.MonkeyPatch) -> None:
    """A Welcome has no list of members."""
    patch.setattr("discoagent.core.handshake.member_reports", lambda *_: ())


@mutants.caught_by(partial(scenario, "clock-set-back-unheard"))
def only_a_welcome_tells_of_a_later_life(patch: pytest.MonkeyPatch) -> None:
    """Only a Welcome informs a node that a later incarnation of it is known."""
    patch.setattr("discoagent.core.dispatch.later_incarnation", lambda *_: ())


@mutants.caught_by(test_repair.test_a_busy_owner_far_away)
@mutants.found_in_world(seed=11, check="agreement")
def scans_want_a_table_that_stands_still(patch: pytest.MonkeyPatch) -> None:
    """All pages of a scan must have the same clock."""

    def accept(self: sync.SnapshotAssembly, page: Page) -> bool:
        if self.floor and page.clock != self.floor:
            return False
        return original(self, page)

    original = sync.SnapshotAssembly.accept
    patch.setattr(sync.SnapshotAssembly, "accept", accept)


@mutants.caught_by(test_repair.test_another_goes_on_where_the_owner_stopped)
def no_other_holder_is_asked(patch: pytest.MonkeyPatch) -> None:
    """A chain is requested only from its owner."""

    def behind(self: sync.Sync, peer: Peer, clock: int, holder: str, *rest: Any) -> None:
        if holder == peer.replica.node:
            original(self, peer, clock, holder, *rest)

    original = sync.Sync.note_missing
    patch.setattr(sync.Sync, "note_missing", behind)


@mutants.caught_by(partial(scenario, "cut-pair"))
def witnesses_tell_no_clock(patch: pytest.MonkeyPatch) -> None:
    """The clocks in reports are ignored."""

    def apply(self: ThirdPartyReports, told: MemberReport, *rest: Any) -> Any:
        return original(self, replace(told, clock=0), *rest)

    original = ThirdPartyReports.apply
    patch.setattr(ThirdPartyReports, "apply", apply)


@mutants.caught_by(seeds_from(7))
@mutants.found_in_world(seed=7, check="messages are bounded")
def actors_weigh_nothing(patch: pytest.MonkeyPatch) -> None:
    """The size of a message does not include the actors of its causes."""
    for module in (chain, ring, sync):
        patch.setattr(module, "weight_of", lambda entry, _cause=None: weight_of(entry))
        patch.setattr(module, "weight_of_end", lambda _cause, *_names: ring.STEP_WEIGHT)


@mutants.caught_by(partial(scenario, "late-answers"))
def late_answers_are_dropped(patch: pytest.MonkeyPatch) -> None:
    """An answer counts only until its request times out."""
    patch.setattr(sync.Sync, "_late_chunk", lambda *_: [])


@mutants.caught_by(partial(scenario, "narrow-link"))
def arriving_answers_time_out(patch: pytest.MonkeyPatch) -> None:
    """A request is repeated while its answer is arriving."""
    patch.setattr(sync.Sync, "arriving", lambda *_: None)


@mutants.caught_by(partial(scenario, "trickle"))
def a_trickle_holds_a_request(patch: pytest.MonkeyPatch) -> None:
    """A request waits for as long as anything arrives."""
    patch.setattr(sync, "CHUNK_SECONDS_MAX", float("inf"))


@pytest.mark.parametrize("name", mutants.params())
def test_a_mutant_is_caught(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The story that it breaks fails."""
    mutants.demand(name, monkeypatch)

"""Deliberate bugs in the guard of turns and pauses, and in the end of a turn."""

from functools import partial

import pytest

from discoagent.core import turn_end
from discoagent.core.guard import Attempt
from discoagent.sim.turns import TurnHost
from tests.sim import test_turn_ends as ends
from tests.sim import test_turns as stories
from tests.sim.mutation import Mutants, rewrite

mutants = Mutants()


@mutants.caught_by(stories.test_of_two_simultaneous_attempts_the_lower_name_wins)
def no_flag_is_raised(patch):
    rewrite(patch, Attempt, "_decide", "is_up=True", "is_up=False")


@mutants.caught_by(stories.test_an_answer_counts_only_with_the_changes_before_it)
def an_acknowledgement_stands_for_a_read(patch):
    rewrite(patch, Attempt, "_is_read", " or clock < goal[1]", "")


@mutants.caught_by(stories.test_each_side_of_a_new_cut_counts_only_itself)
def silent_peers_count(patch):
    patch.setattr(Attempt, "_counts", lambda *_: lambda _: True)


@mutants.caught_by(stories.test_a_peer_with_other_rules_is_not_read)
def rules_are_not_compared(patch):
    rewrite(patch, Attempt, "_is_read", " and self._rules.feature in peer.features", "")


@mutants.caught_by(stories.test_the_flag_stays_up_until_each_instance_is_out)
def the_flag_falls_early(patch):
    patch.setattr(TurnHost, "_advance_when_spread", TurnHost._advance)


@mutants.caught_by(stories.test_hosts_that_keep_trying_each_get_one_turn_at_a_time)
def the_pace_is_ignored(patch):
    patch.setattr(Attempt, "_excess_turns", lambda _: [])


@mutants.caught_by(ends.test_a_healthy_host_settles)
def no_turn_settles(patch):
    rewrite(patch, turn_end.Progress, "needs_question", ">= settle_seconds", ">= 0")


@mutants.caught_by(
    partial(ends.test_a_server_that_dies_while_its_host_settles_holds_the_turn, "i0")
)
def a_refusal_does_not_overrule_a_check(patch):
    rewrite(patch, turn_end, "_after", "it.port is not DialOutcome.REFUSED", "1")


@mutants.caught_by(
    partial(ends.test_a_server_that_dies_while_its_host_settles_holds_the_turn, "i1")
)
def ports_are_not_tried(patch):
    rewrite(patch, turn_end, "_before", "it.port is DialOutcome.OPEN", "False")


@mutants.caught_by(ends.test_a_udp_service_holds_nothing_up)
def each_port_must_accept(patch):
    rewrite(patch, turn_end, "_before", "it.is_unchecked, 0)", "it.is_unchecked, 1)")


@mutants.caught_by(ends.test_a_crash_loop_holds_the_turn)
def a_restart_is_no_break(patch):
    rewrite(patch, turn_end, "look", "is None or failed:", "is None:")


@mutants.caught_by(ends.test_an_earlier_pause_does_not_stand_in)
def any_pause_counts(patch):
    rewrite(patch, turn_end, "look", "it.pauses - awaited.pauses", "True")


@mutants.caught_by(ends.test_a_later_pause_does)
def no_pause_counts(patch):
    rewrite(patch, turn_end, "look", "it.pauses - awaited.pauses", "False")


@mutants.caught_by(ends.test_a_later_pause_does)
def a_paused_server_must_run(patch):
    rewrite(patch, turn_end, "_after", "if it.pauses:", "if False:")


@mutants.caught_by(ends.test_with_the_floor_0_a_service_may_shrink_to_one)
def the_floor_0_needs_all_instances(patch):
    rewrite(patch, turn_end, "_needed", "min(number, 1)", "number")


@mutants.caught_by(
    partial(ends.test_with_the_floor_0_only_a_further_instance_elsewhere_stands_in, True)
)
def no_service_may_move(patch):
    rewrite(patch, turn_end, "_needed", "elsewhere[service] > before", "False")


@mutants.caught_by(
    partial(ends.test_with_the_floor_0_only_a_further_instance_elsewhere_stands_in, False)
)
def any_instance_elsewhere_stands_in(patch):
    rewrite(patch, turn_end, "_needed", "> before", "> 0")


@mutants.caught_by(ends.test_a_further_job_awaits_what_the_first_one_did)
def a_further_job_counts_anew(patch):
    rewrite(patch, turn_end, "awaited_by", "former or Awaited", "Awaited")


@mutants.caught_by(ends.test_a_later_pause_of_the_node_does_not)
def a_pause_of_the_node_counts(patch):
    rewrite(patch, turn_end, "pauses_among", " if not it.selector.node", "")


@mutants.caught_by(ends.test_a_host_that_only_calls_out_keeps_its_turn_until_it_is_reached)
def no_peer_must_confirm(patch):
    rewrite(patch, turn_end.Progress, "asked", "not peers", "True")


@mutants.caught_by(ends.test_a_host_that_only_calls_out_keeps_its_turn_until_it_is_reached)
def any_answer_confirms(patch):
    rewrite(patch, turn_end.Progress, "answered", " and not answer.behind", "")


@mutants.caught_by(ends.test_the_answer_to_another_question_confirms_nothing)
def any_question_counts(patch):
    rewrite(patch, turn_end.Progress, "answered", "answer.number in self.questions and ", "")


@mutants.caught_by(ends.test_a_healthy_host_settles)
def no_answer_confirms(patch):
    rewrite(patch, turn_end.Progress, "answered", "may_end=True", "may_end=False")


@mutants.caught_by(ends.test_a_single_host_needs_no_confirmation)
def a_single_host_awaits_a_peer(patch):
    rewrite(patch, turn_end.Progress, "asked", "not peers", "False")


@mutants.caught_by(partial(ends.test_a_service_without_a_port_fails, "i2", None, True))
def no_worker_is_awaited(patch):
    rewrite(patch, turn_end, "is_awaited", "is_static and is_checked", "False")


@mutants.caught_by(partial(ends.test_a_service_without_a_port_fails, "i0", None, False))
def a_job_under_run_is_awaited(patch):
    rewrite(patch, turn_end, "is_awaited", "is_static and ", "")


@mutants.caught_by(partial(ends.test_a_service_without_a_port_fails, "i1", None, False))
def a_static_job_is_awaited(patch):
    rewrite(patch, turn_end, "is_awaited", " and is_checked", "")


@mutants.caught_by(partial(ends.test_a_service_without_a_port_fails, "i2", 0, False))
def a_worker_with_the_floor_0_is_awaited(patch):
    rewrite(patch, turn_end, "is_awaited", "floor > 0", "True")


@mutants.caught_by(partial(ends.test_a_service_without_a_port_fails, "i0", 1, True))
def a_floor_lets_no_job_be_awaited(patch):
    rewrite(patch, turn_end, "is_awaited", "floor > 0", "False")


@pytest.mark.parametrize("name", mutants.params())
def test_a_mutant_is_caught(name, monkeypatch):
    mutants.demand(name, monkeypatch)

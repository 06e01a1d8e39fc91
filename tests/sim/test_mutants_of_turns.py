"""Deliberate bugs in the guard of turns and pauses."""

import pytest

from discoagent.core.guard import Attempt
from discoagent.sim.turns import TurnHost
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


@pytest.mark.parametrize("name", mutants.params())
def test_a_mutant_is_caught(name, monkeypatch):
    mutants.demand(name, monkeypatch)

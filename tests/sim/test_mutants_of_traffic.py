"""Deliberate bugs in the exchange of traffic rules."""

import pytest

from discoagent.core.rule_exchange import RuleExchange
from discoagent.core.sync import Sync
from discoagent.sim.traffic import RuledHost
from tests.sim import test_traffic as stories
from tests.sim.mutation import Mutants, rewrite

mutants = Mutants()


@mutants.caught_by(stories.test_a_third_host_passes_on_a_pause_whose_author_has_died)
def nothing_is_repaired(patch):
    patch.setattr(RuleExchange, "repair", lambda *_: [])


@mutants.caught_by(stories.test_a_third_host_passes_on_a_pause_whose_author_has_died)
def the_rules_are_acknowledged_but_not_applied(patch):
    rewrite(patch, RuledHost, "_apply_next", "self.outdated()", "[]")


@mutants.caught_by(stories.test_a_newcomer_shows_no_step_from_before_it_had_the_rules)
def a_newcomer_serves_at_once(patch):
    patch.setattr(RuleExchange, "defers", lambda *_: False)


@mutants.caught_by(stories.test_a_newcomer_shows_no_step_from_before_it_had_the_rules)
def early_steps_are_served(patch):
    rewrite(patch, RuleExchange, "stop_withholding", "self._replica.hide_early_steps()", "pass")


@mutants.caught_by(stories.test_a_newcomer_relays_no_copy_from_before_the_rules)
def a_chain_without_rules_is_relayed(patch):
    patch.setattr(Sync, "_lacks_rules", lambda *_: False)


@mutants.caught_by(stories.test_newcomers_that_start_together_show_no_paused_instance)
def any_handshake_opens_the_chain_to_all(patch):
    rewrite(patch, RuleExchange, "_serves", "node in self._met", "bool(self._met)")


@pytest.mark.parametrize("name", mutants.params())
def test_a_mutant_is_caught(name, monkeypatch):
    mutants.demand(name, monkeypatch)

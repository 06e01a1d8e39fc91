"""Deliberate bugs in the protocol between datacenters: one for each rule, and for each check."""

from functools import partial

import pytest

from discoagent.core.entry import UNKNOWN
from discoagent.core.replica import Replica
from discoagent.datacenters import merge
from discoagent.datacenters.exporter import Exporter
from discoagent.datacenters.federation import Federation
from discoagent.datacenters.importer import Importer
from discoagent.datacenters.merge import MergedTable
from discoagent.datacenters.steadiness import Steadiness
from discoagent.datacenters.table import Table
from discoagent.datacenters.view import View
from discoagent.sim import CheckFailed
from discoagent.sim.datacenters.agent import Agent
from tests.sim.datacenters import test_datacenters as stories
from tests.sim.mutation import Mutants, rewrite

mutants = Mutants()
queued_heartbeats = stories.test_queued_heartbeats_bring_no_dead_host_back


# ---- sources and their dates


@mutants.caught_by(partial(stories.test_a_faulty_gateway_on_each_side, "pauses"))
def one_source_at_a_time(patch: pytest.MonkeyPatch) -> None:
    """Only the first fresh source counts."""
    rewrite(
        patch,
        View,
        "_counting",
        "steady_date for source in self._in_step(fresh)}",
        "date for source in self._in_step(fresh)[:1]}",
    )


@mutants.caught_by(stories.test_the_clients_of_a_gateway_outlive_its_wan)
def a_gateway_asks_only_itself(patch: pytest.MonkeyPatch) -> None:
    """Its own clients depend on its WAN."""
    only = "in names if not self.gateway or name == self._replica.id.node]"
    rewrite(patch, Federation, "find_gateways", "in names]", only)


@mutants.caught_by(stories.test_a_slow_answer_is_an_old_one)
def answers_are_dated_by_arrival(patch: pytest.MonkeyPatch) -> None:
    """The time on the way does not count."""
    rewrite(patch, Importer, "told", "min(asked + tell.held, now)", "now")


@mutants.caught_by(stories.test_an_isolated_gateway_keeps_no_dead_host_visible)
def an_isolated_gateway_is_fresh(patch: pytest.MonkeyPatch) -> None:
    """It goes on advancing its date."""
    rewrite(patch, Steadiness, "tick", "gap > self._spell or cut_off", "gap > self._spell")


@mutants.caught_by(stories.test_a_gateway_that_is_not_ready_removes_nothing)
def a_starting_gateway_is_fresh(patch: pytest.MonkeyPatch) -> None:
    """It has a date before its first sync."""
    rewrite(patch, Steadiness, "tick", "if ready and now", "if now")


@mutants.caught_by(stories.test_a_gateway_catches_up_before_it_is_fresh)
def a_gateway_is_fresh_after_a_pause(patch: pytest.MonkeyPatch) -> None:
    """It advances its date as soon as it resumes."""
    rewrite(patch, Steadiness, "tick", "gap > self._spell or cut_off", "cut_off")


# ---- positions


@mutants.caught_by(stories.test_a_lagging_gateway_brings_nothing_back)
def positions_fall(patch: pytest.MonkeyPatch) -> None:
    """The best of the present copies is shown, even if a better one was before."""
    rewrite(patch, merge, "_may_show", "best.position < it.position", "False")


@mutants.caught_by(stories.test_an_empty_slice_is_remembered)
def empty_slices_are_forgotten(patch: pytest.MonkeyPatch) -> None:
    """They leave no position behind."""
    rewrite(
        patch,
        View,
        "_merge_touched",
        "self._touched, self._counted =",
        "self.sweep(now, -1); self._touched, self._counted =",
    )


@mutants.caught_by(stories.test_a_mesh_that_is_rebuilt_with_lower_incarnations)
def no_position_is_given_up(patch: pytest.MonkeyPatch) -> None:
    """A node stays invisible until it has a higher incarnation than ever."""
    rewrite(patch, merge, "_may_show", " and not is_outdated", "")


@mutants.caught_by(stories.test_a_gateway_that_skipped_the_life_of_an_instance)
def positions_travel_only_with_entries(patch: pytest.MonkeyPatch) -> None:
    """A new position alone is no change."""
    rewrite(patch, Table, "describe", "self._note(key, _MOVED)", "pass")


@mutants.caught_by(stories.test_changes_that_are_not_exported_cross_the_wan_rarely)
def each_clock_is_sent(patch: pytest.MonkeyPatch) -> None:
    """No update is held back."""
    rewrite(patch, Exporter, "tick", " or node in self._held_until", "")


@mutants.caught_by(stories.test_changes_that_are_not_exported_cross_the_wan_rarely)
def a_clock_is_held_for_ever(patch: pytest.MonkeyPatch) -> None:
    """Only the first change of a node is sent."""
    rewrite(patch, Exporter, "tick", " if at > now", "")


@mutants.caught_by(stories.test_only_the_clock_is_held_back)
def any_standing_is_held(patch: pytest.MonkeyPatch) -> None:
    """A new state or incarnation waits like a clock."""
    rewrite(
        patch, Exporter, "_differs_by_clock_at_most", "return (before", "return True or (before"
    )


@mutants.caught_by(stories.test_half_a_handover_replaces_nothing)
def a_handover_has_a_position(patch: pytest.MonkeyPatch) -> None:
    """The new incarnation counts before it is settled."""
    rewrite(patch, Steadiness, "of", " if found.complete else 0", "")


@mutants.caught_by(stories.test_an_owner_in_a_crash_loop)
def only_a_settled_node_has_a_position(patch: pytest.MonkeyPatch) -> None:
    """The timeout of a handover does not count."""
    rewrite(patch, Replica, "progress", "held.handed_over is not None", "False")


# ---- hiding and returning


@mutants.caught_by(stories.test_a_gateway_without_its_mesh_removes_nothing)
def one_source_hides_a_slice(patch: pytest.MonkeyPatch) -> None:
    """It is enough that one copy is gone."""
    gone = "living = [] if any(it.state is State.GONE for it in copies) else [copy"
    rewrite(patch, MergedTable, "merge", "living = [copy", gone)


@mutants.caught_by(stories.test_an_empty_copy_keeps_no_slice_visible)
def an_empty_copy_keeps_a_slice(patch: pytest.MonkeyPatch) -> None:
    """A slice is hidden only if each copy is gone."""
    rewrite(patch, MergedTable, "merge", "_is_abandoned(it, copies, living)", "not living")


@mutants.caught_by(partial(queued_heartbeats, "pause"))
def any_copy_brings_a_slice_back(patch: pytest.MonkeyPatch) -> None:
    """It need not be steady."""
    rewrite(patch, merge, "_may_show", "steady_date > it.hidden_at", "True")


@mutants.caught_by(partial(queued_heartbeats, "hold_up"))
def one_sign_makes_a_node_steady(patch: pytest.MonkeyPatch) -> None:
    """Its signs need not keep arriving."""
    rewrite(patch, Steadiness, "of", "State.STEADY if steady", "State.STEADY if since")


@mutants.caught_by(stories.test_an_old_state_in_a_new_answer)
def the_steady_date_follows_the_date(patch: pytest.MonkeyPatch) -> None:
    """It is taken to be two seconds before it."""
    rewrite(patch, View, "told", "sent - update.steady_age", "date - 2")


@mutants.caught_by(stories.test_a_new_view_does_not_believe_a_source_that_missed_a_leave)
def a_new_slice_is_always_shown(patch: pytest.MonkeyPatch) -> None:
    """Also if a source has seen its node go later."""
    rewrite(patch, MergedTable, "merge", "_begins_hidden(it, best, copies)", "False")


@mutants.caught_by(stories.test_a_new_view_shows_a_restarting_node_that_one_source_has_lost)
def a_handover_is_overtaken(patch: pytest.MonkeyPatch) -> None:
    """Its position counts as an old one."""
    rewrite(patch, merge, "_begins_hidden", "is_past_handover and ", "")


@mutants.caught_by(stories.test_a_hidden_view_returns_as_a_whole)
def a_hidden_view_returns_empty(patch: pytest.MonkeyPatch) -> None:
    """Any fresh source ends the hiding."""
    rewrite(patch, View, "_fresh", "self.hidden_at is None", "True")


@mutants.caught_by(stories.test_a_new_view_waits_for_the_slower_source)
def the_first_answer_makes_a_view(patch: pytest.MonkeyPatch) -> None:
    """A new view waits for no other source."""
    rewrite(patch, View, "_gathers", "limits.GATHER_FIRST", "0")


@mutants.caught_by(stories.test_a_stale_view_waits_for_the_slower_source)
def the_first_answer_ends_a_cut(patch: pytest.MonkeyPatch) -> None:
    """A stale view waits for no other source."""
    rewrite(patch, View, "_gathers", "limits.GATHER_AGAIN", "0")


@mutants.caught_by(stories.test_sources_that_fall_silent_together_end_together)
def the_last_source_decides(patch: pytest.MonkeyPatch) -> None:
    """Each source stops counting at its own time."""
    rewrite(patch, View, "_in_step", "if self._stands_still:", "if True:")


@mutants.caught_by(stories.test_a_restarted_agent_does_not_believe_a_source_far_behind)
def a_new_view_counts_each_fresh_source(patch: pytest.MonkeyPatch) -> None:
    """Also one that is far behind the others."""
    rewrite(patch, View, "_in_step", "if readings[source].date > near]", "]")


@mutants.caught_by(stories.test_the_watcher_s_agent_restarts_during_a_cut)
def no_view_inherits(patch: pytest.MonkeyPatch) -> None:
    """After a restart, only a fresh source gives a view."""
    rewrite(patch, View, "_fresh", "self.inherits", "False")


@pytest.mark.parametrize("name", mutants.params())
def test_a_mutant_is_caught(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The story that it breaks fails."""
    mutants.demand(name, monkeypatch)


# ---- each check can fail


def imports_enter_the_chain(patch: pytest.MonkeyPatch) -> None:
    """An agent registers what it watches."""
    show = Agent._show

    def copy(self: Agent, watch, events) -> None:
        show(self, watch, events)
        for event in events:
            self.put(event.entry or event.before, UNKNOWN)

    patch.setattr(Agent, "_show", copy)


def bug(owner: type, method: str, old: str, new: str):
    return partial(rewrite, owner=owner, method=method, old=old, new=new)


death = stories.test_a_host_dies_and_returns
exports = stories.test_only_exports_cross_and_no_import
BY_CHECK = {
    "slices are their owners history": (
        a_handover_has_a_position,
        stories.test_half_a_handover_replaces_nothing,
    ),
    "positions never fall": (
        positions_fall,
        stories.test_a_lagging_gateway_brings_nothing_back,
    ),
    "ended instances do not return": (
        any_copy_brings_a_slice_back,
        partial(queued_heartbeats, "pause"),
    ),
    "served views are fresh": (
        bug(Exporter, "tick", "steadiness.date, steadiness", "min(steadiness.date, 6), steadiness"),
        death,
    ),
    "running instances stay": (
        one_source_hides_a_slice,
        stories.test_a_gateway_without_its_mesh_removes_nothing,
    ),
    "changes arrive in time": (
        bug(MergedTable, "merge", "_is_abandoned(it, copies, living)", "False"),
        partial(queued_heartbeats, "pause"),
    ),
    "views are as old as they seem": (
        bug(View, "told", "sent - update.age", "sent"),
        stories.test_a_short_cut_causes_only_the_differences,
    ),
    "events replay to the list": (
        bug(
            MergedTable, "_show", "self.events.append(event)", "entry and self.events.append(event)"
        ),
        death,
    ),
    "silence": (bug(Table, "has_news", "return cursor", "return True or cursor"), death),
    "ended views free their memory": (
        bug(MergedTable, "drop_copies", "-_copy_bytes(copy)", "0"),
        death,
    ),
    "local events are local": (
        imports_enter_the_chain,
        stories.test_a_short_cut_causes_only_the_differences,
    ),
    "only exports cross": (bug(Exporter, "_exports", "self._matches[kind](name)", "1"), exports),
    "only gateways are asked": (
        bug(Federation, "flush", "self._replica.gateway_at(node)", '"c:7000"'),
        exports,
    ),
}


@pytest.mark.mutants
@pytest.mark.parametrize("check", BY_CHECK)
def test_each_check_can_fail(check: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """It is the first to notice its bug."""
    put, story = BY_CHECK[check]
    put(monkeypatch)

    with pytest.raises(CheckFailed) as failed:
        story()
    assert failed.value.check == check

"""Deliberate bugs in the rules for kept instances."""

from functools import partial

import pytest

from discoagent.core import kept_instances
from discoagent.core.failure_detector import FailureDetector
from discoagent.core.kept_instances import KeptInstances, _Host
from discoagent.core.node import Node
from discoagent.core.replica import Replica
from tests.sim import test_kept as stories
from tests.sim.mutation import Mutants, rewrite

mutants = Mutants()
cut_off = partial(stories.test_a_caller_that_is_cut_off_sees_no_event, "abc")
dead_host = partial(stories.test_a_dead_host_is_hidden_as_soon_as_without_the_rule, "ab")


def with_patch(story):
    def run():
        with pytest.MonkeyPatch.context() as patch:
            story(patch)

    return run


@mutants.caught_by(partial(stories.test_a_successor_replaces_all_kept_instances, "c"))
def successors_are_ignored(patch):
    patch.setattr(KeptInstances, "_living", lambda *_: iter(()))


@mutants.caught_by(stories.test_the_agents_of_all_servers_end_within_seconds)
def a_silent_node_is_a_successor(patch):
    rewrite(patch, KeptInstances, "_is_current", "is NodeState.ALIVE", "in PRESENT")


@mutants.caught_by(stories.test_a_paused_host_that_is_repaired_first_is_no_successor)
def a_paused_instance_is_a_successor(patch):
    rewrite(patch, KeptInstances, "_living", " if not reader.is_paused(node.name, it)", "")


@mutants.caught_by(
    stories.test_the_first_repaired_host_is_no_successor_before_its_changes_have_arrived
)
def a_node_counts_as_soon_as_it_returns(patch):
    rewrite(patch, KeptInstances, "_is_current", "has_returned and ", "False and ")


@mutants.caught_by(stories.test_a_successor_counts_although_its_latest_changes_are_missing)
def each_node_with_missing_changes_is_doubted(patch):
    rewrite(patch, KeptInstances, "_is_current", "has_returned and ", "")


@mutants.caught_by(partial(stories.test_a_pause_is_the_cause_of_the_removal, "crash", 1))
def a_paused_instance_is_kept(patch):
    rewrite(patch, KeptInstances, "kept", " if not self.reader.is_paused(node.name, it)", "")


@mutants.caught_by(partial(stories.test_a_pause_is_the_cause_of_the_removal, "crash", 1))
def a_paused_instance_is_merely_lost(patch):
    patch.setattr(KeptInstances, "attribute_pauses", lambda _, effects: effects)


@mutants.caught_by(
    with_patch(partial(stories.test_a_server_stays_while_its_queue_is_full, diallers=0))
)
def keeping_relies_on_the_dialler(patch):
    rewrite(patch, KeptInstances, "_begin_attempts", "peer.node.has_kept and ", "False and ")


@mutants.caught_by(partial(dead_host, "power"))
def a_port_is_open_until_it_fails(patch):
    rewrite(patch, _Host, "serves", "self.served_at != NEVER and ", "")


@mutants.caught_by(partial(dead_host, "frozen"))
def a_frozen_host_serves(patch):
    rewrite(patch, KeptInstances, "_has_telling_ports", " and not is_mute", "")


@mutants.caught_by(stories.test_another_member_gets_the_address_and_the_port)
def an_address_has_one_owner_for_ever(patch):
    rewrite(patch, KeptInstances, "_has_telling_ports", " and not is_reused", "")


@mutants.caught_by(stories.test_no_attempt_at_an_endpoint_from_which_no_heartbeat_came)
def any_endpoint_is_tried(patch):
    rewrite(patch, KeptInstances, "_has_telling_ports", "peer.heard_from == ", "")


@mutants.caught_by(stories.test_neither_a_healthy_cluster_nor_a_restart_causes_an_attempt)
def each_restart_is_a_loss(patch):
    patch.setattr(KeptInstances, "_lead", lambda *_: 60.0)


@mutants.caught_by(stories.test_each_new_agent_crashes_before_its_sync)
def a_handover_ends_all_instances(patch):
    patch.setattr(kept_instances, "_has_stalled", lambda *_: False)


@mutants.caught_by(stories.test_the_stopped_agent_of_the_only_host_returns)
def a_new_incarnation_begins_without_them(patch):
    rewrite(patch, Node, "begin", "replica != self.chain.replica", "False")


@mutants.caught_by(stories.test_a_kept_host_with_600_ports_loses_power)
def each_port_of_a_dead_host_is_awaited(patch):
    rewrite(patch, KeptInstances, "_on_silence", "host.served_at = NEVER", "pass")


@mutants.caught_by(
    with_patch(stories.test_a_silent_port_does_not_end_its_host_while_attempts_are_rare)
)
def one_silent_port_speaks_for_its_host(patch):
    rewrite(patch, KeptInstances, "_on_silence", "SECOND_OPINIONS", "0")


@mutants.caught_by(
    with_patch(stories.test_dead_hosts_with_many_ports_leave_a_turn_to_one_that_serves)
)
def the_hosts_take_no_turns(patch):
    patch.setattr(kept_instances, "_URGENCY", lambda port: port.tried_at)


@mutants.caught_by(with_patch(stories.test_each_of_many_lost_agents_has_its_turn_in_time))
def the_work_begins_too_late(patch):
    rewrite(patch, KeptInstances, "_lead", " + work", "")


@mutants.caught_by(cut_off)
def a_node_is_forgotten_while_it_serves(patch):
    rewrite(patch, FailureDetector, "_forget_if_expired", " or peer.node.has_kept", "")


@mutants.caught_by(stories.test_other_datacenters_keep_what_the_gateways_keep)
def a_gateway_reports_the_node_as_gone(patch):
    rewrite(patch, Replica, "progress", " and not held.has_kept", "")


@pytest.mark.parametrize("name", mutants.params())
def test_a_mutant_is_caught(name, monkeypatch):
    mutants.demand(name, monkeypatch)

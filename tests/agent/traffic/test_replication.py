"""Traffic rules over restarts, new hosts, splits and wrong clocks."""

import pytest

from discoagent.agent.host import credentials
from discoagent.agent.peers import peers
from discoagent.agent.registry import node_changes
from discoagent.agent.registry.instances import Instances
from discoagent.agent.registry.node_changes import NodeChanges
from discoagent.core import traffic
from discoagent.core.effects import DialOutcome
from discoagent.core.rule_exchange import RuleExchange
from discoagent.core.traffic import Extent
from discoagent.model.instance import ServiceEvent

pytestmark = pytest.mark.thorough

YEAR_MS = 365 * 86_400_000
REPAIR_SECONDS = 30.0  # for the handshake after a split, and a few rounds of repair


def reboot(monkeypatch, agent):
    monkeypatch.setattr(credentials, "boot_id", lambda: f"boot after {agent.started_at}")
    agent.start()


def start_alone(site, node, start):
    site.hosts.network.cut_off.add(site[node].endpoint)
    start()
    site.hosts.network.cut_off.clear()


@pytest.mark.parametrize("ending", ["stop", "kill"])
def test_a_restart_of_the_agent_causes_no_event(site, ending):
    site.change("pause", node="h2", reason="500s", for_ms=600_000)
    site.change("weight", node="h2", weight=7)
    before, states = site.instance("h2"), site.record_states("h2")

    getattr(site["h2"], ending)()
    site["h2"].start()
    site.wait(10.0)

    assert states == []
    assert site.instance("h2") == site.instance("h2", on="h2") == before
    assert site["ops"].ask("traffic")["applied"] == ["h2"]


def test_a_start_completes_an_interrupted_change_also_for_a_watch_that_resumes(site, monkeypatch):
    site.register("h2", id="2")
    site["h2"].stop()
    site["h2"].start()
    site.wait(10.0)
    token = ServiceEvent.from_row(site["h2"].watch()[-1]).token
    take_turn = NodeChanges._take_turn
    with monkeypatch.context() as patch:  # only the first turn runs
        patch.setattr(node_changes, "SLICE_SECONDS", 0.0)
        patch.setattr(NodeChanges, "_take_turn", lambda it: it._turn or take_turn(it))
        missing = site.change("pause", node="h2", wait_ms=1_000)["missing"]
        assert missing == [{"node": "h2", "why": "silent"}]
        assert site["h2"].rows("list", node="h2", usable=True)
        site["h2"].stop()

    site["h2"].start()
    site.wait(10.0)

    assert site["ops"].rows("list", node="h2", usable=True) == []
    events = map(ServiceEvent.from_row, site["h2"].watch(token=token))
    assert {it.instance.id for it in events if it.instance and it.instance.paused} == {"1", "2"}


def test_a_rule_visits_only_the_instances_with_its_tags(site, monkeypatch):
    site.register("h2", id="2", tags=["canary", "new"])
    site.register("h2", id="3", tags=["canary-2", "new"])
    visited, follow = [], Instances.follow_health

    def noting(instances, entry, cause):
        visited.append(entry.id)
        return follow(instances, entry, cause)

    monkeypatch.setattr(Instances, "follow_health", noting)
    site.change("pause", tags=["canary", "new"])

    assert visited == ["2"]
    assert len(site["ops"].rows("list", node="h2", usable=True)) == 2


def test_an_acknowledged_rule_survives_a_power_cut(site):
    files = site["h2"].unsynced_files()
    site.change("weight", "db", weight=2, in_advance=True, on="h2")
    site["h2"].cut_power(files)
    start_alone(site, "h2", site["h2"].start)
    assert site.rules("h2") == [("weight",)]


def test_a_new_host_never_shows_a_paused_instance_as_usable(site, monkeypatch):
    site.change("pause", tags=["green"])
    states, new = site.record_states("h3"), site.add("h3", joins=False)
    site.register("h3", tags=["green"])
    with monkeypatch.context() as patch:  # the first answers are lost
        patch.setattr(RuleExchange, "on_rules", lambda *_: ([], []))
        new.ask("join", addresses=[site["ops"].endpoint])
        site.wait(1.0)
        assert states == []

    site.hosts.wait_until(lambda: states)
    site.wait(10.0)

    assert states == ["maint"]


def test_a_host_that_missed_a_pause_is_not_ready_without_it_for_down_after(site, monkeypatch):
    site["h2"].stop()
    site.change("pause", node="h2")
    with monkeypatch.context() as patch:
        patch.setattr(RuleExchange, "on_rules", lambda *_: ([], []))
        site["h2"].start()
        down_after = site["h2"].ask("status")["timing"]["down_after_ms"] / 1000
        site.wait(down_after - 0.5)
        assert not site["h2"].ask("status")["ready"]
        assert "h2" not in site.states()

        site.wait(3.0)

        assert site["h2"].ask("status")["ready"]
        assert site.states()["h2"] == "passing"
    site.hosts.wait_until(lambda: site.states()["h2"] == "maint")


def test_a_dead_host_is_only_named_and_returns_paused(site, monkeypatch):
    site["h2"].kill()
    change = site.change("pause", tags=["green"])
    assert (change["rule"]["instances"], change["down"], change["missing"]) == (1, ["h2"], [])
    assert site["ops"].ask("traffic")["down"] == ["h2"]
    assert site.change("pause", tags=["green"])["applied"] == ["h1", "ops"]
    states = site.record_states("h2")

    reboot(monkeypatch, site["h2"])
    site.wait(10.0)

    assert states == ["maint"]


def test_a_rebooted_host_without_peers_serves_with_its_stored_rules(site, monkeypatch):
    site.change("pause", node="h2")
    site["h2"].stop(leave=True)  # as at a shutdown
    site.change("resume", node="h2")

    start_alone(site, "h2", lambda: reboot(monkeypatch, site["h2"]))
    site.wait(10.0)
    assert site.states("h2") == {"h2": "maint"}

    assert site.change("resume", node="h2", on="h2")["applied"] == ["h2"]
    assert site.states("h2") == {"h2": "passing"}


def test_leave_discards_the_rules_only_if_a_peer_has_them(site):
    site.change("pause", node="h2")
    for node in ("h2", "h1", "ops"):
        site[node].ask("leave")
        site.wait(1.0)
    for node in ("h2", "ops"):
        start_alone(site, node, site[node].start)

    assert (site.rules("h2"), site.states("h2")) == ([], {"h2": "passing"})
    assert site.rules("ops") == [("pause", "h2")]


def test_the_sides_of_a_split_keep_serving_and_then_get_the_union(site):
    site.cut_off("h2")
    site.wait_for_state("h2", "down")
    site.wait_for_state("h1", "down", on="h2")
    site.change("pause", node="h2")
    site.change("weight", weight=5)
    site.wait(1.0)
    change = site.change("weight", weight=9, on="h2")
    assert change["missing"] == [{"node": "h1", "why": "unreachable"}]
    assert site.states("h2")["h2"] == "passing"

    site.heal()
    site.wait(REPAIR_SECONDS)

    for node in ("ops", "h1", "h2"):
        assert site.states(node) == {"h1": "passing", "h2": "maint"}
        assert site.instance("h1", on=node).weights["passing"] == 9


def test_a_lost_change_is_repaired(site, monkeypatch):
    on_rules = RuleExchange.on_rules

    def lossy(exchange, message, *rest):
        return ([], []) if message.extent is Extent.SOME else on_rules(exchange, message, *rest)

    monkeypatch.setattr(RuleExchange, "on_rules", lossy)
    assert site.change("pause", node="h2", wait_ms=4_000)["applied"] == ["h2"]


def test_a_host_that_returns_after_many_changes_revives_no_rule(site, monkeypatch, caplog):
    monkeypatch.setattr(traffic, "ENTRIES_MAX", 4)
    site.change("pause", node="h2")
    site.change("weight", weight=2)
    site["h2"].stop()
    site.change("resume", node="h2")
    for number in range(8):
        site.change("pause", f"s{number}", in_advance=True)
        site.change("resume", f"s{number}")

    site["h2"].start()
    site.wait(REPAIR_SECONDS)

    assert site.rules("h2") == site.rules("ops") == [("weight",)]
    assert site.states()["h2"] == "passing"
    assert "pause for api --node h2: dropped" in caplog.text


def test_two_clusters_merge_their_rules(site):
    site.change("pause", node="h2")
    site.add("other", joins=False)
    site.change("weight", weight=2, in_advance=True, on="other")

    site["other"].ask("join", addresses=[site["h1"].endpoint])
    site.wait(REPAIR_SECONDS)

    assert site.rules("other") == site.rules("ops") == [("pause", "h2"), ("weight",)]


def test_a_duration_ignores_wall_clocks_and_restarts(site):
    site["ops"].set_back_ms, site["h2"].set_back_ms = -YEAR_MS, YEAR_MS
    site.change("pause", node="h2", for_ms=30_000)
    for node in ("ops", "h1", "h2"):
        site[node].kill()
    site.wait(10.0)
    site["h2"].start()

    site.wait(19.0)
    assert site.states("h2") == {"h2": "maint"}
    site.wait(2.0)
    assert site.states("h2") == {"h2": "passing"}


def test_a_reboot_stops_the_count_but_peers_end_the_rule_on_time(site, monkeypatch):
    site.change("pause", node="h2", for_ms=100_000)
    site.wait(70.0)
    for node in ("h1", "h2"):
        site[node].kill()
    site.wait(35.0)
    assert site.rules("ops") == []

    start_alone(site, "h2", lambda: reboot(monkeypatch, site["h2"]))
    reboot(monkeypatch, site["h1"])
    site.wait(REPAIR_SECONDS)
    assert (site.rules("h1"), site.rules("h2")) == ([], [("pause", "h2")])
    site.wait(11.0)  # 40 s were left at the last write

    assert site.rules("h2") == []


def test_a_version_beyond_any_wrong_clock_is_refused(site):
    site["ops"].incarnation._rules.rules.latest = site["ops"].wall_ms() + 2 * traffic.AHEAD_MS_MAX
    assert site.change("pause", node="h2", wait_ms=1_000)["missing"]
    assert site["h2"].ask("status")["counters"]["replica.rules-ahead"]


def test_a_cluster_without_rules_sends_and_stores_none(site):
    site["h2"].stop()
    site["h2"].start()
    site.wait(REPAIR_SECONDS)
    for agent in site.hosts.running():
        assert "received.TrafficRules" not in agent.ask("status")["counters"]
        assert agent.incarnation.registry.local_state.traffic.rows() == []


@pytest.mark.parametrize("is_kept_before", [True, False])
def test_an_instance_of_a_lost_agent_is_not_kept_while_it_is_paused(
    site, monkeypatch, is_kept_before
):
    async def accept(_):
        return DialOutcome.OPEN

    monkeypatch.setattr(peers, "try_port", accept)
    site["h1"].ask("deregister", id="api")
    site.register("h2", id="2", port=81, tags=["blue"])
    site.wait(2.0)
    site["h2"].kill()
    if is_kept_before:
        site.wait_for_state("h2", "down")
        assert len(site["h1"].rows("list", services=["api"])) == 2

    # Without `force`, the pause would wait for the verdict on the other instance's agent.
    change = site.change("pause", node="h2", tags=["green"], force=not is_kept_before)

    assert (change["rule"]["instances"], change["down"]) == (1, ["h2"])
    assert change["applied"] == (["h1", "ops"] if is_kept_before else [])
    assert site.instance("h2").id == "2"
    site.wait(0.0 if is_kept_before else 1.0)  # each agent has its own verdict
    assert site.instance("h2", on="h1").id == "2"
    last = ServiceEvent.from_row(site["h1"].rows("history")[-1])
    assert (last.kind, last.before.id, last.cause) == ("removed", "1", "traffic")


def test_a_rule_does_not_hide_the_event_of_a_node_check_after_a_reboot(site, monkeypatch):
    check = {"kind": "http", "id": "disk", "target": "http://127.0.0.1:1/"}
    site["h2"].ask("add-node-check", check=check)
    site.change("weight", weight=2)
    site.wait(10.0)
    before = site.instance("h2")
    site["h2"].stop()
    site.hosts.http_state = "critical"

    reboot(monkeypatch, site["h2"])

    after = site.instance("h2", on="h2")
    events = map(ServiceEvent.from_row, site["h2"].rows("history"))
    assert (before.state, after.state) == ("passing", "pending")
    assert any(it.before == before and it.cause == "check" for it in events)

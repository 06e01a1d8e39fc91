"""When a turn ends, with whole agents on virtual time. `h1` and `h2` each have one `api`."""

import asyncio
import itertools

import pytest

from discoagent.agent.traffic import own_instances
from discoagent.core.effects import DialOutcome
from discoagent.model.check import Check
from tests.agent.traffic.test_findings import findings
from tests.agent.traffic.turn_steps import attempt, end_maintenance, take, turns

pytestmark = [pytest.mark.thorough, pytest.mark.usefixtures("listening")]

SETTLE_MS = 20_000
SLOW = [Check.http("/health", "10m").packed()]
NOT_BACK = ["this node's turn lasts until these services are back: api"]
UNSEEN = ["this node's turn lasts until a peer can reach its agent"]


@pytest.fixture
def slow(site, listening):
    """`api` of `h1` listens, and has passed a check that is not due again within a story."""
    listening.add(80)
    site.register("h1", tags=["blue"], checks=SLOW)
    site.hosts.wait_until(lambda: site.states()["h1"] == "passing")
    return site


def restart(agent):
    agent.stop()
    agent.start()


def test_a_turn_settles_without_a_boot(site):
    assert attempt(site, "h1") == []
    end_maintenance(site, "h1")

    site.wait(19.0)
    assert turns(site) == ["h1"]
    site.wait(4.0)
    assert turns(site) == []


def behind_firewall(site, *nodes):
    """From now on, only the agents of these nodes cannot be reached."""
    site.hosts.network.unreachable = {site[it].endpoint for it in nodes}
    site.hosts.network.update_links()


@pytest.fixture
def unseen(site):
    """`h1` has ended its maintenance a minute ago, and can only call out."""
    take(site, "h1", SETTLE_MS)
    behind_firewall(site, "h1")
    restart(site["h1"])
    end_maintenance(site, "h1")
    site.wait(60.0)
    return site


def test_a_host_that_no_peer_can_reach_keeps_its_turn(unseen):
    assert (turns(unseen), findings(unseen, "h1")) == (["h1"], UNSEEN)

    behind_firewall(unseen)
    unseen.wait(10.0)

    assert (turns(unseen), findings(unseen, "h1")) == ([], [])


@pytest.mark.parametrize(
    "peer", ["restarts", "is new", pytest.param("forgets it", marks=pytest.mark.release_only)]
)
def test_nor_does_it_end_when_a_peer_takes_it_for_alive_at_first(unseen, peer):
    if peer == "restarts":
        restart(unseen["h2"])
    elif peer == "is new":
        unseen.add("h3")
    unseen.wait(3_700.0 if peer == "forgets it" else 60.0)

    assert (turns(unseen), findings(unseen, "h1")[-1:]) == (["h1"], UNSEEN)


def test_a_service_that_fails_while_its_host_is_unseen_holds_the_turn(unseen):
    unseen["h1"].ask("deregister", id="1")
    behind_firewall(unseen)
    unseen.wait(60.0)

    assert (turns(unseen), findings(unseen, "h1")) == (["h1"], NOT_BACK)


@pytest.mark.parametrize("dead", [["h2"], ["h2", "ops"]])
def test_dead_peers_hold_no_turn(site, dead):
    take(site, "h1")
    for node in dead:
        site[node].kill()
    end_maintenance(site, "h1")
    site.wait(30.0)

    assert turns(site, "h1") == []


def test_each_side_of_a_partition_ends_its_turn(site):
    site.add("h3")
    site.wait(5.0)
    sides = [[site[it].endpoint for it in side] for side in (("h1", "ops"), ("h2", "h3"))]
    site.hosts.network.cuts = set(map(frozenset, itertools.product(*sides)))
    site.hosts.network.update_links()
    site.wait(30.0)
    for node in ("h1", "h2"):
        take(site, node, keep={"api": 0})
        end_maintenance(site, node)
    site.wait(3.0)

    assert (turns(site, "ops"), turns(site, "h3")) == ([], [])


@pytest.mark.parametrize("service", ["api", None])
def test_a_pause_that_names_the_node_holds_its_turn_until_it_ends(site, service):
    take(site, "h1")
    site.change("pause", service, node="h1")
    end_maintenance(site, "h1")
    site.wait(30.0)
    assert (turns(site), findings(site, "h1")) == (["h1"], NOT_BACK)

    site.change("resume", service, node="h1")
    site.wait(3.0)

    assert turns(site) == []


def test_a_host_that_was_paused_before_its_turn_ends_it(site):
    site.change("pause", node="h1")
    take(site, "h1")
    end_maintenance(site, "h1")
    site.wait(3.0)

    assert turns(site) == []


@pytest.mark.parametrize(
    ("lifetime", "check", "keep", "expected"),
    [
        (["static"], Check.http("http://127.0.0.1:81/", "1s"), {}, ["h1"]),
        (["static"], Check.http("http://127.0.0.1:81/", "1s"), {"worker": 0}, []),
        (["static"], Check.ttl("20s", initial="passing"), {}, []),
        (["lease", 3_600_000], Check.http("http://127.0.0.1:81/", "1s"), {}, []),
    ],
    ids=["a static worker", "with the floor 0", "a static job", "not static"],
)
def test_a_failing_service_without_a_port(site, lifetime, check, keep, expected):
    worker = {"id": "worker", "port": None, "lifetime": lifetime}
    site.register("h1", "worker", checks=[check.packed()], **worker)
    site.register("h2", "worker", **worker)
    site.wait(3.0)
    take(site, "h1", keep=keep)

    site.hosts.http_state = "critical"
    site.wait(30.0)
    end_maintenance(site, "h1")
    site.wait(30.0)

    assert turns(site) == expected
    site.hosts.http_state = "passing"
    site.hosts.wait_until(lambda: not turns(site), 30.0)


def test_a_server_that_dies_between_two_checks_holds_the_turn(slow, listening):
    take(slow, "h1", SETTLE_MS)
    end_maintenance(slow, "h1")
    slow.wait(10.0)

    listening.clear()
    slow.wait(60.0)

    assert (slow.states()["h1"], turns(slow), findings(slow, "h1")) == ("passing", ["h1"], NOT_BACK)
    listening.add(80)
    slow.wait(19.0)
    assert turns(slow) == ["h1"]
    slow.wait(4.0)
    assert turns(slow) == []


@pytest.mark.parametrize("end", ["off", "node-only", "--for", "off after another maintenance"])
def test_an_instance_is_not_listed_before_its_check_has_passed_again(slow, end):
    take(slow, "h1", for_ms=5_000 if end == "--for" else None)
    slow.hosts.http_state = "critical"
    if "another" in end:
        slow["h1"].ask("maint", on=True)
    slow.wait(1.0)
    states = slow.record_states("h1")

    if end != "--for":
        slow["h1"].ask("maint", on=False, node_only=end == "node-only")
    slow.wait(6.0)

    assert set(states) == {"pending"}
    assert slow.instance("h1").reason.startswith("http: not passed since the maintenance")
    slow.hosts.http_state = "warning"
    slow.hosts.wait_until(lambda: not turns(slow), 30.0)


def test_other_ends_of_maintenance_and_reports_keep_their_results(slow):
    slow["h1"].ask("maint", on=True)
    slow.register("h2", checks=[Check.ttl("30s", initial="passing").packed()])
    slow.wait(1.0)
    take(slow, "h2", keep={"api": 0})
    states = [slow.record_states(it) for it in ("h1", "h2")]

    for node in ("h1", "h2"):
        end_maintenance(slow, node)
    slow.wait(2.0)

    assert states == [["passing"], ["passing"]]


def test_a_colour_that_was_paused_before_does_not_stand_in(site, listening):
    site["ops"].set_back_ms = -3_600_000  # so the pause seems to be later than the turn
    site.register("h1", id="idle", tags=["idle"], port=81)
    site.change("pause", tags=["idle"])
    take(site, "h1")

    site["h1"].ask("deregister", id="1")
    end_maintenance(site, "h1")
    site.wait(30.0)

    assert (turns(site), findings(site, "h1")) == (["h1"], NOT_BACK)


@pytest.mark.parametrize("checks", [[], SLOW])
def test_a_colour_that_is_paused_and_stopped_holds_nothing_up(slow, listening, checks):
    slow.register("h1", tags=["blue"], checks=checks)
    slow.wait(1.0)
    take(slow, "h1", SETTLE_MS, reason="deploy")
    slow.change("pause", tags=["blue"])
    listening.clear()
    end_maintenance(slow, "h1")

    take(slow, "h1", reason="patches")  # it continues the turn, with a later rule
    end_maintenance(slow, "h1")
    slow.wait(3.0)

    assert turns(slow) == []


@pytest.mark.parametrize("successor", ["h1", "ops"])
def test_with_the_floor_0_a_service_may_move_or_shrink_to_one(site, successor):
    site.register("h1", id="2")
    take(site, "h1", keep={"api": 0})
    for each in "12":
        site["h1"].ask("deregister", id=each)
    end_maintenance(site, "h1")
    restart(site["h1"])
    site.wait(30.0)
    assert turns(site) == ["h1"]  # the instance of `h2` was there before

    site.register(successor)
    site.wait(3.0)

    assert turns(site) == []


def test_with_a_floor_a_service_that_moves_holds_the_turn(site):
    take(site, "h1")
    site["h1"].ask("deregister", id="1")
    site.register("ops")
    end_maintenance(site, "h1")
    site.wait(30.0)

    assert turns(site) == ["h1"]


def test_a_checked_port_that_never_accepted_holds_nothing_up(slow, listening):
    listening.clear()  # as that of a UDP service
    take(slow, "h1")
    restart(slow["h1"])
    end_maintenance(slow, "h1")
    slow.wait(10.0)

    assert turns(slow) == []


def test_ports_that_drop_packets_overrule_no_check_and_hide_no_other_port(
    slow, listening, monkeypatch
):
    others = range(1_000, 1_000 + 2 * own_instances.PORTS_AT_ONCE)
    for port in others:
        slow.register("h1", "db", id=str(port), port=port, checks=SLOW)
        slow.register("h2", "db", id=str(port), port=port)
    slow.register("h1", "cache", id="cache", port=90)
    listening.update({90, *others})
    slow.wait(5.0)
    take(slow, "h1", keep={"cache": 0})

    async def outcome(address, until):
        if address.port == 90:
            return DialOutcome.OPEN
        await asyncio.sleep(until - asyncio.get_running_loop().time())
        return DialOutcome.SILENT

    monkeypatch.setattr(own_instances, "try_unseen", outcome)
    end_maintenance(slow, "h1")
    slow.wait(15.0)

    assert turns(slow) == []


def test_only_an_equal_reason_repeats_a_request(site):
    take(site, "h1", reason="patches")
    rules = site["h2"].incarnation.registry.local_state.traffic.rules
    before = rules.feature

    for reason in ("deploy", None):
        assert attempt(site, "h1", reason=reason) == [
            "this node is in maintenance already (patches)"
        ]
    take(site, "h1", reason="patches", for_ms=60_000)

    site.wait(1.0)
    assert rules.feature == before


def test_a_renewal_succeeds_whatever_the_job_has_registered(slow):
    take(slow, "h1", until_boot=True)

    slow.register("h1", "unchecked", id="unchecked")

    take(slow, "h1", until_boot=True)


@pytest.mark.parametrize("leave_on_stop", [False, True])
@pytest.mark.parametrize("is_shutdown", [False, True])
def test_the_start_after_a_shutdown_is_a_boot_with_any_boot_id(
    slow, monkeypatch, is_shutdown, leave_on_stop
):
    take(slow, "h1", until_boot=True)

    slow["h1"].terminate(monkeypatch, is_shutdown=is_shutdown, leave_on_stop=leave_on_stop)
    slow["h1"].start()
    slow["h1"].ask("join", addresses=[slow["ops"].endpoint])
    slow.wait(40.0)

    expected = ("passing", []) if is_shutdown else ("maint", ["h1"])
    assert (slow.states()["h1"], turns(slow)) == expected


def test_a_late_renewal_keeps_the_note_of_a_shutdown(slow):
    take(slow, "h1", until_boot=True)
    slow["h1"].incarnation.turns.note_shutdown()

    take(slow, "h1", until_boot=True)

    restart(slow["h1"])
    slow.wait(10.0)
    assert (slow.states()["h1"], turns(slow)) == ("passing", [])

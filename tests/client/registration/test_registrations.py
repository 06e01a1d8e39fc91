"""Held registrations: the calls that are due for them, by incarnation of the agent and by time."""

import pytest

from discoagent.client.registration.attempt import Attempt
from discoagent.client.registration.drafts import draft_or_error
from discoagent.client.registration.held import HeldRegistration, Stage, owner_of
from discoagent.client.registration.schedule import (
    BUSY_RETRY_SECONDS,
    PENDING_CALLS_MAX,
    HeldRegistrations,
    PendingCall,
)
from discoagent.client.registration.succession import supersede
from discoagent.client.session import CallOutcome
from discoagent.client.specs import MetaSpec, Spec
from discoagent.errors import AgentUnavailable, Conflict, DiscoError, NoInstance
from discoagent.model.instance import Lifetime
from discoagent.model.rows import NODE
from tests.client.specimens import T0, meta_row, row

FIRST, SECOND = 100, 200  # incarnations of the agent
META_ID = "1.000000000001"


def held(
    name: str = "web-1", *, ttl: str | None = None, renewed: float = 0.0, incarnation: int = FIRST
) -> HeldRegistration:
    """Return a registration that this incarnation of the agent has confirmed."""
    lifetime = Lifetime("lease", ttl_ms=9000) if ttl else None
    spec = Spec("web", ttl=ttl)
    return HeldRegistration(spec, row(id=name, lifetime=lifetime), incarnation, renewed)


def held_meta(*, ttl: str | None = None) -> HeldRegistration:
    """Return a meta that the first incarnation has confirmed."""
    lifetime = Lifetime("lease", ttl_ms=9000) if ttl else None
    row = meta_row(meta={"n": 1}, ref=(1, 9), lifetime=lifetime)
    return HeldRegistration(MetaSpec("room", "alice", {}, ttl=ttl), row, FIRST, 0.0)


def summary(calls: list[PendingCall]) -> list[tuple[str, str]]:
    """Return operation and id of each."""
    return [(pending.call.operation, pending.held.row[1]) for pending in calls]


def finish(
    registrations: HeldRegistrations,
    calls: list[PendingCall],
    asked: float,
    error: DiscoError | None = None,
) -> None:
    """Give every call the same outcome."""
    for pending in calls:
        registrations.done(pending, None if error else pending.held.row, error, asked)


@pytest.fixture
def registrations() -> HeldRegistrations:
    return HeldRegistrations()


def test_an_agent_that_was_not_restarted_needs_no_call(registrations: HeldRegistrations) -> None:
    registrations.add(held())

    assert registrations.pending_calls(FIRST, 0.0) == []
    assert registrations.pause(0.0) is None


def test_a_restarted_agent_gets_every_registration_once(registrations: HeldRegistrations) -> None:
    for name in ("1", "2"):
        registrations.add(held(name))

    pending = registrations.pending_calls(SECOND, 0.0)
    assert summary(pending) == [("register", "1"), ("register", "2")]
    finish(registrations, pending, 0.0)

    assert registrations.pending_calls(SECOND, 0.0) == []


def test_a_registration_is_restored_as_last_confirmed(registrations: HeldRegistrations) -> None:
    it = held()
    it.row = row(port=99, meta={"a": "b"}, updated_ms=T0 + 5)
    registrations.add(it)

    (pending,) = registrations.pending_calls(SECOND, 0.0)

    arguments = pending.call.arguments
    assert (arguments["id"], arguments["port"], arguments["meta"]) == ("web-1", 99, {"a": "b"})
    assert (arguments["ref"], arguments["updated_ms"]) == ([1, 1], T0 + 5)


def test_an_address_that_the_agent_chose_is_left_to_the_agent(
    registrations: HeldRegistrations,
) -> None:
    registrations.add(held())

    (pending,) = registrations.pending_calls(SECOND, 0.0)

    assert pending.call.arguments["address"] is None


def test_a_replacement_is_not_fought_for_again(registrations: HeldRegistrations) -> None:
    registrations.add(HeldRegistration(Spec("web", replace=True), row(), FIRST, 0.0))

    (pending,) = registrations.pending_calls(SECOND, 0.0)

    assert pending.call.arguments["replace"] is False


def test_the_next_agent_gets_the_rest_if_one_goes_away_meanwhile(
    registrations: HeldRegistrations,
) -> None:
    for name in ("1", "2"):
        registrations.add(held(name))
    pending = registrations.pending_calls(SECOND, 0.0)
    finish(registrations, pending[:1], 0.0)

    registrations.undone(pending[1:])

    assert summary(registrations.pending_calls(SECOND, 0.0)) == [("register", "2")]


def test_a_superseded_lease_leaves_the_schedule(registrations):
    first, other = held(ttl="9s"), held("other", ttl="9s")
    registrations.add(first)
    registrations.add(other)
    supersede("agent.sock", [first, held(ttl="9s")])

    assert summary(registrations.pending_calls(FIRST, 3.0)) == [("renew", "other")]
    assert registrations.next_renewal() == 6.0


@pytest.mark.parametrize("stage", Stage)
def test_only_a_draft_becomes_sent(stage):
    it = HeldRegistration(Spec("web"), row(), FIRST, 0.0, stage)

    it.mark_sent()

    assert it.stage is (Stage.SENT if stage is Stage.DRAFT else stage)


def draft():
    return draft_or_error(Spec("web", id="web-1"), hold=True)


@pytest.mark.parametrize("is_closed", [False, True])
def test_a_draft_yields_only_to_an_open_registration(registrations, is_closed):
    registrations.add(draft())
    later = held()
    supersede("yield.sock", [later])
    if is_closed:
        later.mark_closing()

    pending = registrations.pending_calls(FIRST, 0.0, "yield.sock", later.row[NODE])

    assert summary(pending) == [("register", "web-1")] * is_closed


def test_closing_a_draft_ends_what_the_draft_before_it_may_have_registered(registrations):
    sent, later = draft(), draft()
    registrations.add(sent)
    sent.mark_sent()
    registrations.add(later)

    registrations.close(later)

    (pending,) = registrations.pending_calls(FIRST, 0.0)
    registrations.done(pending, row(id="web-1"), None, 0.0)
    assert summary(registrations.pending_calls(FIRST, 0.0)) == [("deregister", "web-1")]


def test_a_lease_begins_with_its_late_answer():
    """Otherwise it would count as expired, and never be ended."""
    attempt = Attempt([Spec("web", ttl="9s")], "late.sock", FIRST, hold=True)

    late = attempt.read_late(0, CallOutcome((row(), False)), now=60.0)

    assert late.closing
    assert not late.has_lapsed(68.0)


def test_a_busy_one_is_looked_at_again(registrations: HeldRegistrations) -> None:
    it = held()
    registrations.add(it)
    it.busy = True

    assert registrations.pending_calls(SECOND, 0.0) == []
    assert registrations.pause(0.0) == BUSY_RETRY_SECONDS
    it.busy = False

    assert summary(registrations.pending_calls(SECOND, 0.0)) == [("register", "web-1")]


def test_one_that_is_refused_is_lost(registrations: HeldRegistrations) -> None:
    it = held()
    registrations.add(it)
    error = Conflict("taken")

    finish(registrations, registrations.pending_calls(SECOND, 0.0), 0.0, error)

    assert it.ended is error
    assert registrations.idle


def test_only_the_same_agent_supersedes_a_registration() -> None:
    """`/proc/PID/root/run/…/agent.sock` of two containers leads to the same path."""
    first, elsewhere, second = (
        HeldRegistration(Spec("web"), row(id="web-1", node=node), FIRST, 0.0)
        for node in ("a", "b", "a")
    )

    supersede("/run/agent.sock", [first])
    supersede("/run/agent.sock", [elsewhere])
    assert first.successor is None

    supersede("/run/agent.sock", [second])
    assert first.successor is second


def test_a_superseded_registration_is_dropped(registrations: HeldRegistrations) -> None:
    it = held()
    registrations.add(it)
    it.successor = held()

    assert registrations.pending_calls(SECOND, 0.0) == []
    assert registrations.idle


def test_a_lease_is_renewed_at_a_third_of_its_time(registrations: HeldRegistrations) -> None:
    registrations.add(held(ttl="9s", renewed=10.0))

    assert registrations.next_renewal() == 13.0
    assert registrations.pending_calls(FIRST, 12.9) == []
    pending = registrations.pending_calls(FIRST, 13.0)
    assert summary(pending) == [("renew", "web-1")]
    finish(registrations, pending, 13.0)

    assert registrations.next_renewal() == 16.0


def test_a_renewal_that_fails_is_tried_again(registrations: HeldRegistrations) -> None:
    registrations.add(held(ttl="9s"))

    finish(registrations, registrations.pending_calls(FIRST, 3.0), 3.0, DiscoError("x"))

    assert registrations.next_renewal() == 6.0


def test_a_restart_does_not_double_the_renewals(registrations: HeldRegistrations) -> None:
    registrations.add(held(ttl="9s"))

    finish(registrations, registrations.pending_calls(SECOND, 5.0), 5.0)

    assert registrations.pending_calls(SECOND, 5.0) == []
    assert summary(registrations.pending_calls(SECOND, 8.0)) == [("renew", "web-1")]
    assert registrations.pending_calls(SECOND, 8.0) == []


def test_a_lease_that_was_ended_elsewhere_stays_ended(registrations: HeldRegistrations) -> None:
    it = held(ttl="9s")
    registrations.add(it)
    error = NoInstance("none")

    finish(registrations, registrations.pending_calls(FIRST, 3.0), 3.0, error)

    assert it.ended is error
    assert registrations.next_renewal() is None


def test_a_lease_that_lapsed_while_this_process_slept_is_a_new_one(
    registrations: HeldRegistrations,
) -> None:
    registrations.add(held(ttl="9s"))

    finish(registrations, registrations.pending_calls(FIRST, 30.0), 30.0, NoInstance("none"))

    (pending,) = registrations.pending_calls(FIRST, 30.0)
    assert pending.call.operation == "register"
    assert "ref" not in pending.call.arguments


def test_a_lease_that_is_no_longer_held_is_not_renewed(registrations: HeldRegistrations) -> None:
    it = held(ttl="9s")
    registrations.add(it)
    registrations.remove(it)

    assert registrations.next_renewal() is None
    assert registrations.pending_calls(FIRST, 99.0) == []


def test_one_that_was_closed_is_deregistered_and_not_restored(
    registrations: HeldRegistrations,
) -> None:
    it = held()
    registrations.add(it)
    registrations.close(it)

    pending = registrations.pending_calls(SECOND, 0.0)
    assert summary(pending) == [("deregister", "web-1")]
    finish(registrations, pending, 0.0, NoInstance("none"))

    assert registrations.pending_calls(SECOND, 0.0) == []
    assert registrations.idle
    assert it.ended is None


def test_one_that_was_closed_is_deregistered_until_an_agent_has_answered(
    registrations: HeldRegistrations,
) -> None:
    it = held()
    registrations.add(it)
    registrations.close(it)
    assert registrations.find(it.key) is None
    for incarnation in (FIRST, SECOND):
        pending = registrations.pending_calls(incarnation, 0.0)
        assert summary(pending) == [("deregister", "web-1")]
        registrations.undone(pending)
        assert not registrations.idle

    finish(registrations, registrations.pending_calls(SECOND + 1, 0.0), 0.0)

    assert registrations.idle


def test_an_owner_that_took_the_id_over_has_it_still(
    registrations: HeldRegistrations,
) -> None:
    it = held()
    registrations.add(it)
    registrations.close(it)

    (pending,) = registrations.pending_calls(FIRST, 0.0)

    assert pending.call.arguments == {"id": "web/web-1@a", "own": True, "owner": owner_of(it.row)}


def test_an_instance_of_another_process_is_closed_for_any_owner(
    registrations: HeldRegistrations,
) -> None:
    it = HeldRegistration(Spec("web", pid=1), row(), FIRST, 0.0)

    assert it.spec.end_call(it.row).arguments == {"id": "web/web-1@a"}


def test_one_that_was_closed_and_registered_again_is_left_alone(
    registrations: HeldRegistrations,
) -> None:
    it = held()
    registrations.add(it)
    registrations.close(it)
    it.successor = held()

    assert registrations.pending_calls(FIRST, 0.0) == []
    assert registrations.idle


def test_a_closed_lease_that_has_expired_needs_no_call(
    registrations: HeldRegistrations,
) -> None:
    it = held(ttl="9s")
    registrations.add(it)
    registrations.close(it)

    registrations.forget(9.0)
    assert not registrations.idle

    registrations.forget(9.1)
    assert registrations.idle


def test_a_close_ends_only_instances_that_end_with_the_client(
    registrations: HeldRegistrations,
) -> None:
    mine, lease = held("mine"), held("lease", ttl="9s")
    static = HeldRegistration(Spec("web", static=True), row(id="static"), FIRST, 0.0)
    other = HeldRegistration(Spec("web", pid=1), row(id="other"), FIRST, 0.0)
    for it in (mine, static, lease, other):
        registrations.add(it)

    registrations.close_all()

    assert sorted(summary(registrations.pending_calls(FIRST, 0.0))) == [
        ("deregister", "lease"),
        ("deregister", "mine"),
    ]


def test_an_instance_is_found_by_its_id_where_that_fits_it_alone(
    registrations: HeldRegistrations,
) -> None:
    one, two, other = held("1"), held("2"), HeldRegistration(Spec("db"), row("db", "2"), FIRST, 0.0)
    for it in (one, two, other):
        registrations.add(it)

    assert registrations.instance("1") is one
    assert registrations.instance("web/2") is two
    assert registrations.instance("db/2@a") is other
    assert registrations.instance("2") is None
    assert registrations.instance("3") is None


def test_thousands_of_registrations_do_not_delay_leases(registrations: HeldRegistrations) -> None:
    for number in range(PENDING_CALLS_MAX + 1):
        registrations.add(held(str(number)))
    registrations.add(held("lease", ttl="9s", incarnation=SECOND))

    first = registrations.pending_calls(SECOND, 3.0)

    assert summary(first)[0] == ("renew", "lease")
    assert len(first) == PENDING_CALLS_MAX + 1
    finish(registrations, first, 3.0)
    assert summary(registrations.pending_calls(SECOND, 3.0)) == [
        ("register", str(PENDING_CALLS_MAX))
    ]


def test_a_registration_confirmed_by_an_earlier_incarnation_is_restored(
    registrations: HeldRegistrations,
) -> None:
    registrations.add(held("1", incarnation=SECOND))
    assert registrations.pending_calls(SECOND, 0.0) == []

    registrations.add(held("2", incarnation=FIRST))

    assert summary(registrations.pending_calls(SECOND, 0.0)) == [("register", "2")]


def test_a_broken_connection_leaves_the_unanswered_calls_for_the_next(
    registrations: HeldRegistrations,
) -> None:
    for name in ("1", "2", "3"):
        registrations.add(held(name))
    calls = registrations.pending_calls(SECOND, 0.0)
    broken, taken = AgentUnavailable("it went away"), Conflict("taken")
    outcomes = [CallOutcome(error=broken), CallOutcome(error=taken), CallOutcome(error=broken)]

    registrations.settle(calls, outcomes, broken, 0.0)

    assert [it.held.ended for it in calls] == [None, taken, None]
    assert summary(registrations.pending_calls(SECOND, 0.0)) == [
        ("register", "1"),
        ("register", "3"),
    ]


# -- metas -----------------------------------------------------------------------------------------


def test_a_restarted_agent_gets_a_meta_as_last_confirmed(
    registrations: HeldRegistrations,
) -> None:
    registrations.add(held_meta())

    (pending,) = registrations.pending_calls(SECOND, 0.0)

    assert pending.call.operation == "track"
    assert pending.call.arguments == {
        "topic": "room",
        "key": "alice",
        "meta": {"n": 1},
        "lifetime": ["process", None],
        "id": META_ID,
        "ref": [1, 9],
        "registered_ms": T0,
        "updated_ms": T0 + 5,
    }


def test_the_lease_of_a_meta_is_renewed_and_one_that_lapsed_is_made_again_under_its_id(
    registrations: HeldRegistrations,
) -> None:
    registrations.add(held_meta(ttl="9s"))
    assert registrations.pending_calls(FIRST, 2.9) == []

    (pending,) = registrations.pending_calls(FIRST, 3.0)
    assert pending.call.operation == "retrack"
    assert pending.call.arguments == {"topic": "room", "id": META_ID}
    finish(registrations, [pending], 3.0)

    finish(registrations, registrations.pending_calls(FIRST, 60.0), 60.0, NoInstance("it lapsed"))
    (pending,) = registrations.pending_calls(FIRST, 60.0)
    assert pending.call.operation == "track"
    assert pending.call.arguments["id"] == META_ID
    assert "ref" not in pending.call.arguments


def test_a_meta_that_was_closed_is_ended_when_the_agent_is_back(
    registrations: HeldRegistrations,
) -> None:
    it = held_meta()
    registrations.add(it)
    registrations.close(it)

    (pending,) = registrations.pending_calls(SECOND, 0.0)
    assert pending.call.operation == "untrack"
    assert pending.call.arguments == {"topic": "room", "id": META_ID}
    finish(registrations, [pending], 0.0)
    assert registrations.idle


def test_an_instance_and_a_meta_of_one_name_are_two(registrations: HeldRegistrations) -> None:
    room = HeldRegistration(Spec("room"), row("room", META_ID), FIRST, 0.0)
    registrations.add(room)
    registrations.add(held_meta())

    calls = registrations.pending_calls(SECOND, 0.0)
    assert [pending.call.operation for pending in calls] == ["register", "track"]
    assert registrations.find(("room", META_ID)) is room


def test_closed_leases_are_not_kept_until_their_renewal() -> None:
    registrations = HeldRegistrations()
    registrations.add(HeldRegistration(Spec("web", ttl="1h"), row(id="stays"), FIRST, 0.0))
    for number in range(1_000):
        brief = HeldRegistration(Spec("web", ttl="2h"), row(id=str(number)), FIRST, 0.0)
        registrations.add(brief)
        registrations.remove(brief)

    assert len(registrations._leases) < 100
    assert registrations.next_renewal() == 1200

"""The state that follows from outcomes, on a virtual clock."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from discoagent.agent.health.state import (
    HALF_LIFE,
    OUTPUT_BYTES,
    PENALTY_MAX,
    REASON_BYTES,
    CheckOutcome,
    Health,
)
from discoagent.model.check import RANK, Check

P, W, C = "passing", "warning", "critical"


class Clocked:
    """A check whose outcomes come at its interval."""

    def __init__(self, *, rise: int = 1, fall: int = 1, interval: float = 1.0) -> None:
        check = Check.tcp(interval=interval, rise=rise, fall=fall)
        self.health = Health(check, "pending", flapping=False, now=0.0)
        self.now = 0.0
        self.interval = interval
        self.changes = 0

    def flaps(self) -> bool:
        """Is it held back?"""
        return self.health.flapping

    def take(self, *outcomes: str) -> str:
        """Take these in, one an interval; return the state."""
        for outcome in outcomes:
            before = self.health.state
            self.now += self.interval
            changed = self.health.take(CheckOutcome(outcome), self.now)
            assert changed is (before != self.health.state)
            self.changes += changed
        return self.health.state


def test_pending_until_the_first_pass() -> None:
    """However many failures and warnings precede it, and for any `rise`."""
    clocked = Clocked(rise=3)

    assert clocked.take(W, C, C, C) == "pending"
    assert clocked.health.failures == 3
    assert clocked.take(W, W, W) == "pending"
    assert clocked.take(P) == P
    assert (clocked.changes, clocked.health.failures) == (1, 0)


def test_the_reason_is_that_of_the_last_change() -> None:
    """Later outcomes change it only with the state, so they are not replicated."""
    health = Health(Check.tcp(fall=2), P, flapping=False, now=0.0)
    assert not health.take(CheckOutcome.failed("refused"), 1.0)
    assert health.reason == ""
    assert health.take(CheckOutcome.failed("refused\n" + "x" * 200), 2.0)
    assert health.reason.startswith("refused xxx")
    assert health.reason.endswith("x\N{HORIZONTAL ELLIPSIS} (2x)")
    assert len(health.reason.encode()) == REASON_BYTES + len(" (2x)")
    before = health.reason
    assert not health.take(CheckOutcome.failed("no route"), 3.0)
    assert health.reason == before
    assert health.take(CheckOutcome(P, "connected"), 4.0)
    assert health.reason == ""


def test_rise_and_fall_count_in_a_row() -> None:
    """An outcome of the other kind, or of the present state, resets the count."""
    clocked = Clocked(rise=2, fall=3)
    clocked.take(P)

    assert clocked.take(C, C, P, C, C) == P
    assert clocked.take(C) == C
    assert clocked.take(P, C, P) == C
    assert clocked.take(P) == P
    assert clocked.changes == 3


def test_warning_is_between() -> None:
    """It is worse than passing and better than critical."""
    clocked = Clocked(rise=2, fall=2)
    clocked.take(P)

    assert clocked.take(W, C) == C
    assert clocked.take(W, P) == P
    assert clocked.take(W, W) == W
    assert clocked.take(C, C) == C


def test_flapping_is_held_back() -> None:
    """After four turns for the worse it stays there, until it has calmed down."""
    clocked = Clocked()
    clocked.take(P)
    clocked.take(*[C, P] * 60)

    assert clocked.health.state == C
    assert clocked.flaps()
    assert clocked.changes == 8  # the first pass, then 4 down and 3 up
    assert clocked.health.penalty(clocked.now) <= PENALTY_MAX

    clocked.take(*[P] * int(3 * HALF_LIFE))

    assert clocked.health.state == P
    assert not clocked.flaps()
    assert clocked.changes == 9


def test_a_slow_check_flaps_too() -> None:
    """The penalty decays more slowly where outcomes are rare."""
    clocked = Clocked(interval=60.0)
    clocked.take(P, *[C, P] * 20)

    assert clocked.flaps()
    assert clocked.changes < 12


def test_a_failure_now_and_then_is_no_flapping() -> None:
    """One failure in a few minutes changes the state each time."""
    clocked = Clocked()
    clocked.take(P)
    for _ in range(20):
        clocked.take(C, *[P] * 200)

    assert not clocked.flaps()
    assert clocked.changes == 41


def test_held_back_it_still_gets_worse() -> None:
    """From warning to critical, and not back."""
    clocked = Clocked()
    clocked.take(P, *[W, P] * 10)
    assert clocked.health.state == W

    assert clocked.take(C, W, P) == C


def test_flapping_outlives_a_restart() -> None:
    """The state was stored, the penalty was not: it begins where it holds back."""
    health = Health(Check.tcp(interval="1s"), C, flapping=True, now=5.0)

    assert not health.take(CheckOutcome(P), 6.0)
    assert health.flapping
    assert health.take(CheckOutcome(P), 6.0 + 2 * HALF_LIFE)


def test_each_report_to_a_ttl_check_counts_at_once():
    health = Health(Check.ttl("24h"), P, flapping=False, now=0.0)

    for state in (W, C, P) * 10:
        assert health.take(CheckOutcome(state), 1.0)
        assert (health.state, health.flapping, health.penalty(1.0)) == (state, False, 0)


@pytest.mark.parametrize("state", [P, W, C])
def test_any_report_ends_the_stored_hold_of_a_ttl_check(state):
    health = Health(Check.ttl("24h"), C, flapping=True, now=0.0)

    assert health.take(CheckOutcome(state), 1.0)
    assert (health.state, health.flapping) == (state, False)


def test_output_is_cut_and_escaped() -> None:
    """The first KiB remains, without control characters for a terminal."""
    health = Health(Check.tcp(), P, flapping=False, now=0.0)
    health.take(CheckOutcome(P, "\x1b[2J" + "ü" * 3_000 + "\n"), 1.0)

    assert len(health.output.encode()) <= OUTPUT_BYTES + 2  # what replaces a byte has three
    assert "\x1b" not in health.output


@given(
    st.lists(st.tuples(st.sampled_from([P, W, C]), st.floats(0.1, 30.0)), max_size=300),
    st.integers(1, 3),
    st.integers(1, 3),
)
def test_laws(outcomes: list[tuple[str, float]], rise: int, fall: int) -> None:
    """In any history."""
    health = Health(
        Check.tcp(interval="1s", rise=rise, fall=fall), "pending", flapping=False, now=0
    )
    now = 0.0
    passed = False
    for outcome, gap in outcomes:
        before = health.state
        now += gap
        health.take(CheckOutcome(outcome), now)
        passed = passed or outcome == P

        assert (health.state == "pending") is not passed
        assert 0 <= health.penalty(now) <= PENALTY_MAX
        if before != "pending" and RANK[health.state] > RANK[before]:
            assert RANK[outcome] > RANK[before]
        if RANK[health.state] < RANK[before]:
            assert not health.flapping
            assert RANK[outcome] < RANK[before]
        if not health.flapping:
            assert health.state == health.found

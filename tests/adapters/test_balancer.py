"""The rules of load balancing and outlier ejection, in simulated time."""

import heapq
import itertools
import weakref
from collections import Counter
from random import Random

import pytest

from discoagent.adapters.balancer import RECORDS_MAX, Balancer, Outcome
from discoagent.client.answers import Choices
from discoagent.client.choice import by_key
from tests.adapters.fleets import instance

pytestmark = pytest.mark.thorough

QUICK, ERROR = (Outcome.SUCCEEDED, 0.004), (Outcome.FAILED, 0.001)
SLOW, SILENT = (Outcome.SUCCEEDED, 0.3), (Outcome.UNREACHABLE, 5)
SICKNESSES = {"error": ERROR, "slow": SLOW} | {
    f"{outcome.name}-{deadline}": (outcome, deadline)
    for outcome in (Outcome.UNREACHABLE, Outcome.FAILED, Outcome.CANCELLED)
    for deadline in (0.3, 5)
}


class Caller:
    """A process that calls instances, whose ports count from 0."""

    def __init__(self, *weights):
        self.choices = Choices([instance(*it) for it in enumerate(weights)])
        self.balancer, self.random, self.now = Balancer(), Random(1).random, 0.0

    def begin(self, key=None):
        if key:
            return self.balancer.begin_by_key(self.choices, key, self.now)
        return self.balancer.begin(self.choices, self.now, self.random)

    def draw_first(self):
        """Begin a call whose draws are the first instance, and then the last one."""
        draws = itertools.chain([0.0], itertools.repeat(0.999))
        return self.balancer.begin(self.choices, self.now, draws.__next__)

    def run(self, count, sick=None, *, at_once=1, key=None, healthy=lambda: QUICK, status=200):
        """Make calls, and count them by port. `sick` has an outcome and seconds for some ports."""
        ends, got = [], Counter()
        for number in range(count):
            call = self.begin(key)
            got[call.instance.port] += 1
            outcome, seconds = (sick or {}).get(call.instance.port) or healthy()
            heapq.heappush(ends, (self.now + seconds, number, call, outcome))
            while len(ends) >= (at_once if number < count - 1 else 1):
                self.now, _, call, outcome = heapq.heappop(ends)
                self.balancer.end(call, outcome, self.now, status * (outcome is Outcome.SUCCEEDED))
        return got


def shares(got, size):
    return [got[port] / got.total() for port in range(size)]


@pytest.mark.parametrize("at_once", [1, 6])
@pytest.mark.parametrize("sickness", SICKNESSES)
def test_a_sick_instance_is_avoided_until_it_is_mended(sickness, at_once):
    caller, sick = Caller(1, 1, 1, 1), {0: SICKNESSES[sickness]}
    assert caller.run(400, sick, at_once=at_once)[0] <= 12
    for _ in range(7):
        caller.now += 30
        assert caller.run(60, sick, at_once=at_once)[0] == 1

    caller.now += 30
    assert 75 <= caller.run(400, at_once=at_once)[0] <= 125


@pytest.mark.parametrize("sickness", SICKNESSES)
def test_it_is_also_avoided_where_all_answer_404(sickness):
    assert Caller(1, 1, 1, 1).run(400, {0: SICKNESSES[sickness]}, status=404)[0] <= 12


def test_a_hung_instance_is_avoided_under_a_deadline_near_the_usual_time():
    hung, usual = (Outcome.CANCELLED, 0.2), (Outcome.SUCCEEDED, 0.1)
    caller = Caller(1, 1, 1, 1)

    assert caller.run(400, {0: hung}, healthy=lambda: usual)[0] <= 12
    assert 75 <= caller.run(400, healthy=lambda: usual)[0] <= 125
    assert shares(caller.run(2_000, healthy=lambda: hung), 4) == pytest.approx([0.25] * 4, abs=0.03)


@pytest.mark.parametrize("at_once", [1, 6])
@pytest.mark.parametrize("dear", [0, 0.1, 0.5])
@pytest.mark.parametrize("weights", [(1, 1, 1, 1), (19, 1)], ids=str)
def test_healthy_instances_share_cheap_and_dear_calls_by_weight(weights, dear, at_once):
    caller = Caller(*weights)
    got = caller.run(
        4_000, at_once=at_once, healthy=lambda: SLOW if caller.random() < dear else QUICK
    )

    assert shares(got, len(weights)) == pytest.approx(
        [it / sum(weights) for it in weights], rel=0.08, abs=0.008
    )


@pytest.mark.parametrize(
    ("weights", "sick", "expected"),
    [
        ((1, 1, 1, 1), [ERROR] * 2, [0, 0, 0.5, 0.5]),
        ((1, 1, 1, 1), [ERROR] * 3, [0.25] * 4),
        ((1, 1, 1, 1), [ERROR] * 4, [0.25] * 4),
        ((1, 1, 1, 1), [SILENT] * 3, [0, 0, 0, 1]),
        ((1, 1, 1, 1), [SILENT] * 4, [0.25] * 4),
        ((1, 1, 1, 1), [SILENT, ERROR, ERROR], [0, 1 / 3, 1 / 3, 1 / 3]),
        ((1, 1, 1, 1), [SILENT, SLOW], [0, 0, 0.5, 0.5]),
        ((19, 1), [ERROR], [0.95, 0.05]),
        ((19, 1), [SLOW], [0.95, 0.05]),
        ((19, 1), [SILENT], [0, 1]),
        ((19, 1), [QUICK, ERROR], [1, 0]),
        ((1, 0), [ERROR], [1, 0]),
        ((1, 0), [SILENT], [0, 1]),
        ((0, 0, 0), [ERROR], [0, 0.5, 0.5]),
    ],
)
@pytest.mark.parametrize("at_once", [1, 6])
def test_the_shares_beside_sick_instances(weights, sick, expected, at_once):
    got = Caller(*weights).run(1_500, dict(enumerate(sick)), at_once=at_once)

    assert shares(got, len(weights)) == pytest.approx(expected, abs=0.03)


@pytest.mark.quick
@pytest.mark.parametrize(
    ("seconds", "pauses"), [(0, [1, 2, 4, 8, 16, 30, 30]), (0.5, [5, 5, 5, 8]), (5, [30])]
)
def test_the_length_of_ejections(seconds, pauses):
    caller = Caller(1, 1)
    for pause in pauses:
        call = caller.draw_first()
        assert call.instance.port == 0
        caller.balancer.end(call, Outcome.UNREACHABLE, caller.now + seconds)
        caller.now += seconds + pause - 0.25
        assert caller.draw_first().instance.port == 1
        caller.now += 0.25


def test_only_failures_in_a_row_eject_and_an_earlier_call_does_not_undo_it():
    caller = Caller(1, 1)
    earlier = caller.draw_first()
    outcomes = [Outcome.FAILED] * 2 + [Outcome.SUCCEEDED] + [Outcome.FAILED] * 3

    assert [caller.balancer.end(caller.draw_first(), it, 0) for it in outcomes].index(True) == 5
    caller.balancer.end(earlier, Outcome.SUCCEEDED, 0)
    assert caller.draw_first().instance.port == 1


def test_a_probe_that_never_ends_is_replaced():
    caller, calls = Caller(1, 1), []
    caller.balancer.end(caller.draw_first(), Outcome.UNREACHABLE, 0)
    for caller.now in (1, 30, 31):
        calls += [caller.draw_first()]

    assert [it.instance.port for it in calls] == [0, 1, 0]


@pytest.mark.parametrize("at_once", [1, 40])
@pytest.mark.parametrize("sickness", SICKNESSES)
def test_all_instances_return_together_after_a_common_outage(sickness, at_once):
    caller = Caller(1, 1, 1, 1)
    caller.run(40, healthy=lambda: SICKNESSES[sickness], at_once=at_once)
    caller.now += 1

    assert shares(caller.run(400), 4) == pytest.approx([0.25] * 4, abs=0.07)


def test_only_a_failed_probe_makes_timeouts_eject_for_long():
    caller = Caller(1, 1)
    for call in [caller.draw_first() for _ in range(3)]:
        caller.balancer.end(call, Outcome.FAILED, 2)
    caller.now = 3
    probe = caller.draw_first()
    caller.balancer.end(probe, Outcome.FAILED, 5)
    caller.now = 24

    assert (probe.instance.port, caller.draw_first().instance.port) == (0, 1)


@pytest.mark.parametrize(("sickness", "expected"), [(SILENT, {0: 1, 1: 49}), (ERROR, {0: 50})])
def test_one_with_a_warning_serves_if_no_better_one_is_reachable(sickness, expected):
    caller = Caller()
    caller.choices = Choices([instance(0), instance(1, state="warning")])

    assert caller.run(50, {0: sickness}) == expected
    caller.now += 30
    assert caller.run(50) == {0: 50}


def test_a_key_moves_only_while_its_instance_is_unreachable():
    caller = Caller(1, 1, 1)
    first, second, _ = (it.port for it in by_key(caller.choices.usable, b"k"))

    assert caller.run(20, {first: SILENT}, key=b"k") == {first: 1, second: 19}
    caller.now += 30
    for sickness in (ERROR, SLOW):
        assert caller.run(20, {first: sickness}, key=b"k") == {first: 20}


def test_a_new_registration_has_a_clean_record():
    caller = Caller(1, 1)
    caller.run(20, {0: SILENT})
    for ref, port in (("a.1.1", 1), ("a.1.2", 0)):
        caller.choices = Choices([instance(0, ref=ref), instance(1)])
        assert caller.draw_first().instance.port == port


@pytest.mark.parametrize("is_fork", [True, False])
def test_calls_that_cannot_end_are_not_counted(is_fork):
    caller = Caller(1, 1)
    calls = [caller.draw_first() for _ in range(4)]
    assert [it.instance.port for it in calls] == [0, 0, 0, 1]

    calls.pop()
    (caller.balancer.forget_calls if is_fork else calls.clear)()
    assert caller.draw_first().instance.port == 0


@pytest.mark.parametrize("count", [5_000, pytest.param(100_000, marks=pytest.mark.soak)])
def test_instances_that_have_ended_are_forgotten(count):
    caller, alive = Caller(), weakref.WeakSet()
    for port in range(count):
        caller.choices = Choices([instance(port)])
        alive.add(caller.choices)
        caller.run(2, {port: SILENT})

    assert (len(caller.balancer._records.values()), len(alive)) == (RECORDS_MAX, 1)

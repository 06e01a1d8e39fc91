"""Warnings are logged at once, bounded when they repeat, and current while they last."""

import logging

import pytest

from discoagent.agent.operator.diagnosis import trouble_finding
from discoagent.system import troubles
from discoagent.system.troubles import UNTIL_ENDED, Trouble, Troubles


class Clock:
    at = 100.0

    def __call__(self):
        return self.at


@pytest.fixture
def clock():
    return Clock()


@pytest.fixture
def lines(caplog):
    caplog.set_level(logging.INFO, "discoagent")
    return lambda: caplog.messages


def test_a_trouble_is_logged_at_once_and_then_once_a_minute(clock, lines):
    refused = Troubles("socket", now=clock)

    for _ in range(121):
        refused.report(7, "uid 7 was refused", "let it wait")
        clock.at += 1

    first = "uid 7 was refused; let it wait"
    assert lines() == [first, f"{first} (60 times)", f"{first} (60 times)"]


def test_troubles_that_all_differ_cost_few_lines_and_little_memory(clock, lines):
    refused = Troubles("socket", now=clock)

    for number in range(6_000):
        refused.report(number, f"origin {number}")
        clock.at += 0.01

    assert lines()[:5] == [f"origin {number}" for number in range(5)]
    assert len(lines()) == 6
    assert lines()[-1].endswith("similar lines were suppressed)")
    assert [it.text for it in refused.current()] == [
        *(f"origin {number}" for number in range(5_995, 6_000)),
        f"and {troubles.KEPT_MAX - 5} more of this kind",
    ]


def test_a_trouble_is_current_for_a_while(clock):
    refused = Troubles("socket", now=clock)
    refused.report(7, "refused", "wait")
    refused.report(7, "refused", "wait")

    clock.at += troubles.CURRENT_SECONDS - 1
    assert refused.current() == [Trouble("socket", False, "refused", "wait", 2, 119.0)]
    clock.at += 1
    assert refused.current() == []


def test_a_lasting_trouble_is_current_until_its_end_which_is_logged(clock, lines):
    stuck = Troubles("peer", is_problem=True, lasts=UNTIL_ENDED, now=clock)
    stuck.end("b", "b works again")
    stuck.report("b", "b is stuck")

    clock.at += 86_400
    assert [(it.text, it.is_problem) for it in stuck.current()] == [("b is stuck", True)]
    stuck.end("b", "b works again")

    assert stuck.current() == []
    assert lines() == ["b is stuck", "b works again"]


def test_a_trouble_that_comes_and_goes_is_bounded_too(clock, lines):
    stuck = Troubles("peer", lasts=UNTIL_ENDED, now=clock)

    for _ in range(50):
        stuck.report("b", "b is stuck")
        assert stuck.current()
        stuck.end("b", "b works again")
        clock.at += 1

    assert lines() == ["b is stuck", "b works again"]


def test_the_text_of_a_client_cannot_forge_a_line(lines):
    Troubles(None).report(0, "origin a\nready \u2028\u202e\x1b[2J" + "x" * 100_000)

    (line,) = lines()
    assert line.startswith("origin a\\nready \\u2028\\u202e\\x1b[2Jxx")
    assert len(line) < 2 * troubles.TEXT_MAX


def test_the_process_knows_the_troubles_that_have_a_subject():
    shown, hidden = Troubles("a subject"), Troubles(None)
    shown.report(0, "for the doctor")
    hidden.report(0, "for the log alone")

    def texts():
        return {it.text for it in troubles.current()} & {"for the doctor", "for the log alone"}

    assert texts() == {"for the doctor"}
    shown.clear()
    assert texts() == set()


def test_several_occurrences_are_reported_at_once(clock, lines):
    dropped = Troubles("mesh", now=clock)

    dropped.report("rate", "dropped messages", times=500)
    dropped.report("rate", "dropped messages", times=20)

    assert lines() == ["dropped messages (500 times)"]
    assert [it.times for it in dropped.current()] == [520]


def test_a_bug_is_an_error_whose_traceback_is_logged_once(clock, caplog):
    caplog.set_level(logging.DEBUG, "discoagent")
    bugs, bug = Troubles("agent", now=clock), KeyError("x")

    for _ in range(2):
        bugs.report("list", "internal error", bug=bug)

    first, second = caplog.records
    assert (first.levelname, first.exc_info[1]) == ("ERROR", bug)
    assert (second.levelname, second.exc_info) == ("DEBUG", None)


def test_a_finding_has_the_age_of_a_trouble_that_may_be_over(clock):
    refused, stuck = Troubles("a", now=clock), Troubles("b", lasts=UNTIL_ENDED, now=clock)
    refused.report(1, "refused")
    stuck.report(1, "stuck")
    assert trouble_finding(*refused.current()).text == "refused"

    clock.at += 90

    assert trouble_finding(*refused.current()).text == "refused (90 s ago)"
    assert trouble_finding(*stuck.current()).text == "stuck"


def test_a_trouble_that_is_never_repeated_stays_current(clock, caplog):
    ignored = Troubles("keys", repeats=troubles.NEVER, log=logging.getLogger("other"), now=clock)
    for _ in range(3):
        clock.at += 3_600
        ignored.report("one", "a key is missing")

    assert caplog.record_tuples == [("other", logging.WARNING, "a key is missing")]
    assert [it.text for it in ignored.current()] == ["a key is missing"]

"""What a door reports is a warning of the doctor, for as long as its connection is open."""

from contextlib import ExitStack

import pytest

from discoagent.agent.host.credentials import ClientCredentials
from discoagent.agent.local_api.operations import DoorTroublesCall, parse_call
from discoagent.agent.local_api.replies import Caller
from discoagent.agent.operator.door_reports import REPORTS_MAX, DoorReports
from discoagent.errors import InvalidRequest
from tests.agent.harness import scratch_directory, start_agent
from tests.waiting import wait_until


def test_a_trouble_is_public_only_if_its_door_says_so():
    reports = DoorReports(lambda _: True, lambda _: True)
    caller = Caller(b"door", 1, ClientCredentials(0, 0, 1, in_container=False))
    pairs = (("full", "wait"), ("refused s3cret", "s3cret"), ("s3cret", ""))

    reports.replace(caller, DoorTroublesCall("http", pairs, ("", "refused")))

    assert [it.row(sees_secrets=True)[2:] for it in reports.findings()] == list(pairs)
    rest = "run `discoctl doctor` as root to see the rest"
    assert [it.row(sees_secrets=False)[2:] for it in reports.findings()] == [
        ("full", "wait"),
        ("refused: (hidden)", rest),
        ("the door has a trouble: (hidden)", rest),
    ]


def test_a_report_lasts_until_the_next_one_or_the_end_of_its_connection():
    with scratch_directory() as directory, start_agent(directory) as agent, ExitStack() as stack:
        doctor, door = (stack.enter_context(agent.raw()) for _ in range(2))

        def found():
            return [it for it in doctor.ask("examine")["diagnoses"] if it[0] == "discoagent-dns"]

        door.ask("door-troubles", door="dns", troubles=[["full", "wait"], ["slow", ""]])
        assert [it[1:] for it in found()] == [["warning", "full", "wait"], ["warning", "slow", ""]]
        door.ask("door-troubles", door="dns", troubles=[])
        assert found() == []
        with agent.raw() as ending:
            ending.ask("door-troubles", door="dns", troubles=[["full", "wait"]])
            assert found()
        wait_until(lambda: not found())


def test_a_user_is_named_and_displaces_only_its_own_reports():
    reports = DoorReports(lambda _: True, lambda uid: uid == 0)
    for number, uid in enumerate([0, *[7] * 100]):
        caller = Caller(bytes([number]), 1, ClientCredentials(uid, uid, 1, in_container=False))
        reports.replace(caller, DoorTroublesCall("http", ((str(number), ""),)))

    latest = [f"uid 7 reports: {it}" for it in range(101 - REPORTS_MAX, 101)]
    assert [it.text for it in reports.findings()] == ["0", *latest]


@pytest.mark.parametrize(
    ("door", "troubles"),
    [
        ("key", []),
        ("dns", "text"),
        ("dns", ["ab"]),
        ("dns", [["a", None]]),
        ("dns", [["a\nok  key", ""]]),
        ("dns", [["a", "b" * 1_025]]),
        ("dns", [["a", "b"]] * 33),
    ],
)
def test_an_invalid_report_is_refused(door, troubles):
    with pytest.raises(InvalidRequest, match=r"^(door|troubles): "):
        parse_call("door-troubles", {"door": door, "troubles": troubles})

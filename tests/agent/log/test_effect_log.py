"""Log lines about peers: one for each event, and a limited number."""

import logging
from collections.abc import Iterator

import pytest

from discoagent.agent.log.effects import PROBLEM_SECONDS, REMEDIES, EffectLog
from discoagent.core.effects import (
    Disconnect,
    Greeted,
    HelloRefused,
    KeyReplaced,
    NodeState,
    StateChanged,
)
from discoagent.core.entry import ReplicaId
from discoagent.core.messages import RefusalKind
from discoagent.mesh.curve import KeyRefusal
from discoagent.system import troubles
from discoagent.system.troubles import LINES_AT_ONCE, REPEAT_SECONDS
from discoagent.wire.fields import WireError


class Clock:
    """A clock that the test sets."""

    def __init__(self) -> None:
        self.now = 100.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock() -> Clock:
    """The log's clock."""
    return Clock()


@pytest.fixture
def log(clock: Clock, caplog: pytest.LogCaptureFixture) -> Iterator[EffectLog]:
    """A log that is read at the level of warnings."""
    caplog.set_level(logging.WARNING, "discoagent")
    log = EffectLog(clock, lambda: False)
    yield log
    log.close()


def refusal(node, kind=RefusalKind.NAME, *, text="it is refused here", by_us=True):
    return HelloRefused(kind, f"{node}:1", ReplicaId(node, 1), "test", text, by_us=by_us)


def shown():
    """Return what `doctor` would show of the refusals of these tests."""
    found = troubles.current()
    return [(it.subject, it.is_problem) for it in found if "it is refused here" in it.text]


def test_a_repeated_event_is_logged_once_a_minute(log, clock, caplog):
    for second in range(round(REPEAT_SECONDS) + 1):
        log.nonsense("router", "10.0.0.9", WireError("range", "clock is -1"))
        log.log(refusal("b", text=f"heard {second} s ago"))
        log.log(KeyReplaced("b", "old", f"new {second}"))
        clock.now += 1

    assert [line.endswith(" (60 times)") for line in caplog.messages] == [False] * 3 + [True] * 3
    dropped = "dropped a message on the router socket from 10.0.0.9: range: clock is -1; if an"
    assert caplog.messages[0].startswith(dropped)
    assert caplog.messages[1] == f"refused b: heard 0 s ago; {REMEDIES['name']}"


def test_strangers_cannot_push_other_lines_out_of_the_log(log, caplog):
    for number in range(1_000):
        log.log(refusal(f"b{number}", RefusalKind.CLUSTER))
    assert len(caplog.messages) == LINES_AT_ONCE

    log.log(refusal("seed", RefusalKind.CLUSTER, by_us=False))

    assert caplog.messages[-1].startswith("refused by seed: ")


@pytest.mark.parametrize(
    ("kind", "by_us", "finding"),
    [
        (RefusalKind.CLUSTER, True, ("cluster", True)),
        (RefusalKind.CLUSTER, False, ("cluster", True)),
        (RefusalKind.WIRE, True, ("version", True)),
        (RefusalKind.WIRE, False, ("version", True)),
        (RefusalKind.NAME, True, ("name", True)),
        (RefusalKind.COPY, True, ("name", True)),
        (RefusalKind.NODE_KEY, False, ("name", True)),
    ],
)
def test_a_refusal_is_a_finding_until_the_peer_welcomes_us(log, kind, by_us, finding):
    log.log(refusal("b", kind, by_us=by_us))
    log.log(Greeted("c:1", ReplicaId("c", 1)))
    assert shown() == [finding]

    log.log(Greeted("b:1", ReplicaId("b", 1)))

    assert shown() == []


@pytest.mark.parametrize("socket", ["router", "sub"])
def test_a_refused_version_ends_when_the_host_welcomes_us(log, socket):
    log.nonsense(socket, "b", WireError("version", "it is refused here"))
    assert shown() == [("version", True)]

    log.log(Greeted("b:1", ReplicaId("b", 1)))

    assert shown() == []


def test_a_refusal_ends_when_its_seed_is_removed(log):
    """Until the connection is closed, the seed may refuse it again."""
    log.log(refusal("b", RefusalKind.CLUSTER, by_us=False))
    log.log(Disconnect("b:1"))
    assert len(shown()) == 1

    log.use_seeds({"b:1", "c:1"}, {"c:1"})
    assert shown() == []
    log.key_refused(KeyRefusal("b:1", "it is refused here", outbound=True), 1)
    log.log(Disconnect("b:1"))

    assert shown() == []


def test_a_refusal_ends_with_time_and_with_the_incarnation(log, clock):
    log.log(refusal("b"))
    clock.now += PROBLEM_SECONDS
    log.log(refusal("c"))
    assert len(shown()) == 1

    log.close()

    assert shown() == []


def test_a_peer_that_was_never_heard_is_a_warning_only_when_it_is_down(clock, caplog):
    caplog.set_level(logging.WARNING, "discoagent")
    log = EffectLog(clock, lambda: False, "b".__eq__)
    for node in "bc":
        log.log(StateChanged(ReplicaId(node, 1), NodeState.ALIVE, NodeState.SUSPECT, ""))
    log.log(StateChanged(ReplicaId("c", 1), NodeState.SUSPECT, NodeState.DOWN, ""))

    assert caplog.messages == ["node b: alive -> suspect", "node c: suspect -> down"]


def test_a_line_names_its_peer(log: EffectLog, caplog: pytest.LogCaptureFixture) -> None:
    """In fields for programs, besides its words."""
    node = ReplicaId("b", 1)
    log.log(StateChanged(node, NodeState.ALIVE, NodeState.DOWN, "silent for 4 s"))
    log.nonsense("sub", "10.0.0.9", WireError("size", "too long"))

    assert caplog.messages[0] == "node b: alive -> down (silent for 4 s)"
    assert [vars(record)["fields"] for record in caplog.records] == [
        {"peer": "b", "state": "down"},
        {"peer": "10.0.0.9"},
    ]

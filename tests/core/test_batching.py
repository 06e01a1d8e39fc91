"""Which presence changes wait for a batch, and for how long."""

from dataclasses import replace

import pytest

from discoagent.core.batching import HELD_BYTES_MAX, PresenceBatching
from discoagent.core.effects import Broadcast
from discoagent.core.entry import Cause, Kind
from discoagent.core.messages import Envelope, Parting, Seen
from discoagent.core.replica import Replica
from discoagent.core.timing import Timing
from tests.core.vocabulary import DEREGISTERED, EXITED, REGISTERED, A, B, entry, record

NOW = 10.25


def meta(user="alice", body=b"v1", topic="room"):
    return replace(entry(user, body, name=topic), kind=Kind.PRESENCE)


@pytest.fixture
def holding():
    """A replica among 40 busy peers, which pushed at 10.0 and holds a join back."""
    it = Replica(node="a", incarnation=1, cluster="t", record=record(), timing=Timing(), now=10.0)
    it.tick(10.0)
    for each in (entry(), meta("worker", topic="channels:app:readers")):
        it.put(each, REGISTERED, 10.0)
    it.flush(10.0)
    for peer in range(40):
        it.batching.heard(str(peer), 10.0)
    assert it.put(meta(), REGISTERED, NOW), "local watchers do not wait"
    assert it.push_delay(NOW) == 0.75
    return it


@pytest.mark.parametrize(("peers", "pause"), [(2, 0), (3, 0.075), (20, 0.5), (40, 1), (999, 1)])
def test_the_pause_grows_with_the_busy_peers_and_ends_with_them(peers, pause):
    batching = PresenceBatching()
    for now in (8.0, 9.0, 10.0):
        for peer in range(peers):
            batching.heard(str(peer), now)

    assert batching.pause(11.4) == pause
    assert batching.pause(11.6) == 0


def test_the_first_change_after_a_pause_does_not_wait(holding):
    holding.flush(NOW)
    holding.put(meta("bob"), REGISTERED, NOW + 1)

    assert holding.batching.pause(NOW + 1) == 1
    assert holding.push_delay(NOW + 1) == 0


WAITING = {
    "an update": lambda it: it.put(meta(body=b"v2"), REGISTERED, NOW),
    "untrack": lambda it: it.withdraw(meta().key, DEREGISTERED, NOW),
    "a similar topic": lambda it: it.put(meta(topic="book:1:readers"), REGISTERED, NOW),
    "a tick": lambda it: it.tick(NOW),
    "a peer's wait-seen": lambda it: it.receive(Envelope(Seen(1, ((B, 1),), 0), B), NOW),
}
READER = meta("worker", b"v2", "channels:app:readers")
URGENT = {
    "a registration": lambda it: it.put(entry("2"), REGISTERED, NOW),
    "a health change": lambda it: it.put(entry(body=b"v2"), Cause("check", b"", 1), NOW),
    "a deregistration": lambda it: it.withdraw(entry().key, DEREGISTERED, NOW),
    "the member record": lambda it: it.update_record(record(boot="new"), REGISTERED, NOW),
    "a killed owner": lambda it: it.withdraw(meta().key, EXITED, NOW),
    "an ended owner": lambda it: it.withdraw(meta().key, Cause("exit", b"", 1), NOW),
    "a new worker": lambda it: it.put(READER, REGISTERED, NOW),
    "a stopping worker": lambda it: it.withdraw(READER.key, DEREGISTERED, NOW),
    "wait-seen": lambda it: it.ask_seen({A: it.own.clock}, 1.0, NOW),
    "a peer's converged": lambda it: it.receive(Envelope(Seen(1, ((A, 1), (B, 1)), 0), B), NOW),
    "a large batch": lambda it: it.put(meta(body=bytes(HELD_BYTES_MAX)), REGISTERED, NOW),
}


@pytest.mark.parametrize("case", WAITING)
def test_what_leaves_the_batch_waiting(holding, case):
    WAITING[case](holding)

    assert holding.push_delay(NOW) == 0.75


@pytest.mark.parametrize("case", URGENT)
def test_what_takes_the_batch_with_it(holding, case):
    URGENT[case](holding)
    holding.put(meta("bob"), REGISTERED, NOW)
    assert holding.push_delay(NOW) == 0

    holding.flush(NOW)
    holding.put(meta("carol"), REGISTERED, NOW)
    assert holding.push_delay(NOW) == 1


def test_a_heartbeat_takes_the_batch_with_it(holding):
    holding.flush(10.5)
    holding.put(meta("bob"), REGISTERED, 11.0)
    assert holding.push_delay(11.0) == 0.5

    assert Broadcast in map(type, holding.tick(11.0))
    assert holding.push_delay(11.0) == 0


def test_a_farewell_takes_the_batch_with_it(holding):
    holding.depart(Parting.RESTART, REGISTERED, NOW)

    assert holding.unpushed == 0

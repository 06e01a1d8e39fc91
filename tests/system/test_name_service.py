"""Lookups in threads, which their callers share."""

import asyncio
import queue
import threading
from math import inf

import pytest

from discoagent.system.name_service import CrowdedError, LookupPool, NoThreadError
from tests.waiting import DEADLINE, wait_until


class Source:
    """A source whose lookups hang until the test gives their outcome."""

    def __init__(self):
        self.asked = queue.SimpleQueue()
        self.outcomes = queue.SimpleQueue()
        self.threads = set()

    def __call__(self, key):
        self.threads.add(threading.current_thread())
        self.asked.put(key)
        if isinstance(outcome := self.outcomes.get(timeout=DEADLINE), Exception):
            raise outcome
        return outcome

    def end(self, lookup, outcome):
        """Give the next outcome; return that of the lookup."""
        self.outcomes.put(outcome)
        assert lookup.ended.wait(DEADLINE)
        return lookup.outcome


@pytest.fixture
def source():
    source = Source()
    yield source
    wait_until(lambda: not any(it.is_alive() for it in source.threads))


def test_callers_share_a_lookup_only_while_it_runs(source):
    lookups = LookupPool(source, 4)
    first = lookups.share("a")

    assert lookups.share("a") is first
    assert source.end(first, 1) == 1
    assert source.end(lookups.share("a"), 2) == 2
    assert (source.asked.qsize(), lookups.running) == (2, {})
    assert all(it.daemon for it in source.threads)


def test_lookups_beyond_the_limits_are_queued_and_then_refused(source):
    lookups = LookupPool(source, 2, threads=1)
    first, queued, refused = map(lookups.share, "abc")

    assert source.asked.get(timeout=DEADLINE) == "a"
    assert first.began_at < queued.began_at == inf
    assert refused.ended.is_set()
    assert isinstance(refused.outcome, CrowdedError)
    assert lookups.share("b") is queued
    assert [source.end(first, 1), source.end(queued, 2)] == [1, 2]
    assert len(source.threads) == 1
    assert source.end(lookups.share("c"), 3) == 3


@pytest.mark.parametrize(
    ("error", "text"), [(OSError(5, "broken"), "broken"), (MemoryError(), "MemoryError()")]
)
def test_an_exception_fails_only_its_lookup(source, error, text):
    lookups = LookupPool(source, 1)

    assert source.end(lookups.share("a"), error).strerror == text
    assert source.end(lookups.share("a"), 1) == 1


def test_at_the_limit_of_tasks_a_lookup_needs_a_running_thread(source, monkeypatch):
    def refuse(_):
        raise RuntimeError("can't start new thread")

    busy, idle = LookupPool(source, 4), LookupPool(source, 4)
    first = busy.share("a")
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", refuse)
        queued, refused = busy.share("b"), idle.share("b")

    assert isinstance(refused.outcome, NoThreadError)
    assert [source.end(first, 1), source.end(queued, 2)] == [1, 2]
    assert source.end(idle.share("b"), 3) == 3


def test_an_idle_thread_takes_the_next_lookup(source):
    lookups = LookupPool(source, 4, idle_seconds=10 * DEADLINE)

    assert [source.end(lookups.share(it), it) for it in "abc"] == ["a", "b", "c"]
    assert (len(source.threads), lookups.has_threads) == (1, True)

    hanging = lookups.share("d")
    wait_until(lambda: hanging.began_at < inf)
    beside = lookups.share("e")
    wait_until(lambda: beside.began_at < inf)

    lookups._idle_seconds = 0.0
    source.outcomes.put(1)
    source.outcomes.put(1)
    wait_until(lambda: not lookups.has_threads)


async def test_each_caller_is_notified_once_unless_it_withdraws(source):
    loop, calls, last = asyncio.get_running_loop(), [], asyncio.Event()
    closed = asyncio.new_event_loop()
    closed.close()
    lookup = LookupPool(source, 1).share("a")
    lookup.notify(closed, lambda: calls.append("closed"))
    lookup.notify(loop, lambda: calls.append("early"))
    lookup.notify(loop, lambda: calls.append("withdrawn"))()

    source.end(lookup, 1)
    wait_until(lambda: not any(it.is_alive() for it in source.threads))
    lookup.notify(loop, lambda: calls.append("late"))
    lookup.notify(loop, last.set)
    await last.wait()

    assert calls == ["early", "late"]

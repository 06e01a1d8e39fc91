"""The lookups of host names by the DNS door, with a resolver and a clock that the test controls."""

import asyncio
import queue
import socket
import threading

import pytest

from discoagent.doors.dns import resolver
from discoagent.doors.dns.aliases import Resolved
from discoagent.doors.dns.resolver import FRESH_SECONDS, OUTAGE_SECONDS, STALE_SECONDS, HostResolver
from tests.agent.host.test_threads import no_thread
from tests.waiting import DEADLINE

ONE, TWO = (bytes([10, 0, 0, 1]),), (bytes([10, 0, 0, 2]),)
FAILURE = socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
UNKNOWN = Resolved(failed=True, due=True)


class Host:
    """A resolver whose lookups block until the test gives a result."""

    def __init__(self):
        self.now = 1.0
        self.asked = queue.Queue()
        self.results = queue.Queue()
        self.resolver = HostResolver(self._look_up, lambda: self.now)

    def _look_up(self, name):
        assert threading.current_thread() is not threading.main_thread()
        self.asked.put(name)
        result = self.results.get(timeout=DEADLINE)
        if isinstance(result, Exception):
            raise result
        return result

    async def finish(self, *results):
        """End the lookups that are under way."""
        for result in results:
            self.results.put(result)
        async with asyncio.timeout(DEADLINE):
            while self.resolver._lookups:
                await asyncio.sleep(0.001)

    async def resolve(self, result, name="db"):
        """Look a name up at once; return what is known then."""
        self.resolver.start([name])
        assert self.asked.get(timeout=DEADLINE) == name
        await self.finish(result)
        return self.resolver.cached(name)

    async def time_out(self, result):
        """Look a name up past the deadline; return what the queries that waited got."""
        await asyncio.wait(self.resolver.start(["db"]))
        assert self.asked.get(timeout=DEADLINE) == "db"
        given = self.resolver.cached("db")
        assert self.resolver.start(["db"]) == []  # later queries do not wait
        self.now += 2
        await self.finish(result)
        assert self.asked.empty()
        return given


@pytest.fixture
def host(monkeypatch):
    monkeypatch.setattr(resolver, "WAIT_SECONDS", DEADLINE)
    return Host()


async def test_queries_share_a_lookup_and_its_result_until_it_expires(host):
    assert host.resolver.cached("db") == UNKNOWN
    (first,), (second,) = host.resolver.start(["db"]), host.resolver.start(["db"])
    await host.finish(ONE)
    assert (first.done(), second.done(), host.asked.qsize()) == (True, True, 1)
    assert host.asked.get() == "db"
    assert host.resolver.cached("db") == Resolved(ONE)
    host.now += FRESH_SECONDS
    assert host.resolver.cached("db").due
    assert await host.resolve(TWO) == Resolved(TWO)
    assert await host.resolve(()) == Resolved(())


def test_the_last_addresses_outlast_a_failure_for_a_while(host, caplog):
    async def scenario():
        await host.resolve(ONE)
        host.now += FRESH_SECONDS
        assert await host.resolve(FAILURE) == Resolved(ONE, failed=True)
        host.now += STALE_SECONDS
        assert host.resolver.cached("db") == UNKNOWN
        assert await host.resolve(FAILURE) == Resolved(failed=True)

    asyncio.run(scenario())
    (line,) = caplog.messages
    assert line.startswith(f"cannot resolve db, the address of an instance: {FAILURE.strerror}; ")


async def test_any_exception_is_only_a_failed_lookup(host):
    await host.resolve(ONE)
    host.now += FRESH_SECONDS
    assert await host.resolve(MemoryError()) == Resolved(ONE, failed=True)
    host.now += FRESH_SECONDS
    assert await host.resolve(TWO) == Resolved(TWO)


async def test_no_query_waits_for_a_name_that_has_just_timed_out(host, monkeypatch):
    monkeypatch.setattr(resolver, "WAIT_SECONDS", 0.001)

    assert await host.time_out(FAILURE) == UNKNOWN
    host.now += FRESH_SECONDS
    assert host.resolver.start(["db"]) == []
    assert host.asked.get(timeout=DEADLINE) == "db"
    host.now += 2
    await host.finish(FAILURE)
    host.now += OUTAGE_SECONDS
    assert host.resolver.start(["db"]) != []
    await host.finish(ONE)
    assert host.resolver.cached("db") == Resolved(ONE)


async def test_a_loop_does_not_keep_old_addresses_alive(host, monkeypatch):
    """The host's resolver asks this door, and returns what the door gave out at the deadline."""
    await host.resolve(ONE)
    monkeypatch.setattr(resolver, "WAIT_SECONDS", 0.001)
    host.now += STALE_SECONDS - 10
    assert (await host.time_out(ONE)).addresses == ONE
    host.now += 10
    assert await host.time_out(()) == UNKNOWN


async def test_threads_lookups_and_cache_are_bounded(monkeypatch):
    for limit, value in {"THREADS_MAX": 2, "LOOKUPS_MAX": 4, "CACHED_MAX": 3}.items():
        monkeypatch.setattr(resolver, limit, value)
    host = Host()

    before = set(threading.enumerate())
    assert len(host.resolver.start("abcdef")) == 4
    assert len(set(threading.enumerate()) - before) == 2
    await host.finish(*[ONE] * 4)
    assert sum(host.resolver.cached(name) == Resolved(ONE) for name in "abcdef") == 4

    host.now += FRESH_SECONDS
    host.resolver.start("g")
    await host.finish(ONE)
    assert sum(host.resolver.cached(name).addresses == ONE for name in "abcdefg") == 3


async def test_a_name_is_left_out_while_no_thread_can_be_started(host, monkeypatch, caplog):
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", no_thread)
        assert host.resolver.start(["db"]) == []

    assert host.resolver.cached("db") == UNKNOWN
    assert "the limit of tasks is reached" in caplog.text
    assert await host.resolve(ONE) == Resolved(ONE)


def test_the_results_of_getaddrinfo(monkeypatch):
    """A name that does not exist is a result, and a resolver that does not answer is a failure."""

    def getaddrinfo(name, *_, **__):
        if name != b"db":
            raise socket.gaierror(getattr(socket, name.decode()), "")
        return [(0, 0, 0, "", (it, 0)) for it in ("10.0.0.1", "::ffff:10.0.0.1", "::1")]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    assert resolver.look_up("db") == (*ONE, bytes(15) + b"\1")
    assert resolver.look_up("EAI_NONAME") == resolver.look_up("EAI_NODATA") == ()
    with pytest.raises(socket.gaierror):
        resolver.look_up("EAI_AGAIN")

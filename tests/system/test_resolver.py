"""The addresses of host names, also while the resolver hangs or fails."""

import asyncio
import queue
import socket

import pytest

from discoagent.endpoints import Endpoint
from discoagent.system import resolver
from discoagent.system.name_service import Lookup
from discoagent.system.resolver import addresses, resolve
from tests.waiting import DEADLINE, wait_until


def test_a_literal_is_its_own_address() -> None:
    """Nothing is asked for it."""
    assert asyncio.run(resolve(Endpoint("10.0.0.1", 1))) == [Endpoint("10.0.0.1", 1)]
    assert resolver.resolve_blocking(Endpoint("::1", 2)) == [Endpoint("::1", 2)]


def test_a_name_has_every_address_once() -> None:
    """In the order of the system's resolver."""
    found = asyncio.run(resolve(Endpoint("localhost", 7800)))

    assert found == addresses(Endpoint("localhost", 7800))
    assert Endpoint("127.0.0.1", 7800) in found or Endpoint("::1", 7800) in found
    assert len(found) == len(set(found))


def test_an_unknown_name() -> None:
    """The error names it."""
    with pytest.raises(OSError, match=r"cannot look up 'nobody\.invalid'"):
        asyncio.run(resolve(Endpoint("nobody.invalid", 7800)))


@pytest.fixture
def answers(monkeypatch):
    """A resolver that gives each lookup the next address or error code, when there is one."""
    queued = queue.SimpleQueue()

    def getaddrinfo(_, port, **__):
        if isinstance(answer := queued.get(timeout=30), int):
            raise socket.gaierror(answer, f"error {answer}")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (answer, port))]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    monkeypatch.setattr(resolver, "_resolver", resolver._Resolver())
    yield queued
    for _ in list(resolver._resolver.lookups.running):
        queued.put(socket.EAI_NONAME)
    wait_until(lambda: not resolver._resolver.lookups.running)


def host(name="a.test", **options):
    return asyncio.run(resolve(Endpoint(name, 1), **options)).pop().host


def test_an_unanswered_look_up_ends(monkeypatch, answers):
    """Neither the loop nor its end waits for it. A name has one thread, and these are bounded."""
    monkeypatch.setattr(resolver, "LOOKUP_TIMEOUT", 0.0)
    monkeypatch.setattr(resolver._resolver.lookups, "_most", 2)

    for name in ("a", "a", "a", "b"):
        with pytest.raises(OSError, match=f"cannot look up '{name}': no answer in 0 s"):
            host(name)
    with pytest.raises(OSError, match="cannot look up 'c': 2 other lookups have no answer"):
        resolver.resolve_blocking(Endpoint("c", 1))
    assert resolver.looked_up([Endpoint("a", 1), Endpoint("c", 1)], 0.0) == {}


def test_the_last_addresses_outlast_an_outage_of_the_resolver(monkeypatch, answers):
    def settled():
        wait_until(lambda: not resolver._resolver.lookups.running)

    answers.put("10.0.0.1")
    assert host() == "10.0.0.1"
    answers.put(socket.EAI_AGAIN)
    assert host() == "10.0.0.1"
    settled()
    assert [host(), host()] == ["10.0.0.1"] * 2  # without any answer
    assert resolver.resolve_blocking(Endpoint("a.test", 1)) == [Endpoint("10.0.0.1", 1)]

    answers.put("10.0.0.2")  # late
    settled()
    monkeypatch.setattr(resolver, "STALE_AFTER", 30.0)
    answers.put(socket.EAI_AGAIN)
    assert host() == "10.0.0.2"

    for code in (socket.EAI_NONAME, socket.EAI_AGAIN):
        answers.put(code)
        with pytest.raises(OSError, match=f"error {code}"):
            host()


def test_any_exception_is_only_a_failed_lookup(monkeypatch, answers):
    def fail(*_, **__):
        raise MemoryError

    monkeypatch.setattr(resolver, "STALE_AFTER", DEADLINE)
    monkeypatch.setattr(resolver, "LOOKUP_TIMEOUT", DEADLINE)
    answers.put("10.0.0.1")
    assert host() == "10.0.0.1"

    with monkeypatch.context() as patch:
        patch.setattr(socket, "getaddrinfo", fail)
        assert host() == "10.0.0.1"
        with pytest.raises(OSError, match="cannot look up 'b': MemoryError"):
            host("b")

    answers.put("10.0.0.2")
    assert host("b") == "10.0.0.2"


def test_last_addresses_are_bounded_and_can_be_refused(monkeypatch, answers):
    monkeypatch.setattr(resolver, "NAMES_KEPT", 1)
    for answer in ("10.0.0.1", "10.0.0.2", socket.EAI_AGAIN, socket.EAI_AGAIN):
        answers.put(answer)

    assert [host("a"), host("b")] == ["10.0.0.1", "10.0.0.2"]
    with pytest.raises(OSError, match="cannot look up 'a'"):
        host("a")
    with pytest.raises(OSError, match="cannot look up 'b'"):
        host("b", fresh=True)


def test_a_look_up_is_cancelled_even_as_its_answer_arrives(monkeypatch):
    async def story():
        notify = Lookup.notify

        def notify_and_cancel(lookup, loop, call):
            return notify(lookup, loop, lambda: (call(), task.cancel()))

        monkeypatch.setattr(Lookup, "notify", notify_and_cancel)
        task = asyncio.create_task(resolve(Endpoint("localhost", 1)))
        await asyncio.wait([task])
        return task.cancelled()

    assert asyncio.run(story())

"""A peer on the WAN that breaks the rules loses its connection, and the others keep theirs."""

import asyncio
import contextlib
import random
import socket
import time

import pytest

from discoagent import endpoints
from discoagent.core.limits import WAN_FRAME_BYTES_MAX
from discoagent.mesh import inflow, wan_port
from tests.mesh.gateways import OTHER_KEY, Gateway, Relay, asker, mock_gateway
from tests.mesh.peers import GREETING
from tests.mesh.test_hostile import is_cut_off
from tests.waiting import DEADLINE, until

pytestmark = pytest.mark.thorough

ELSEWHERE = "127.0.0.9"
FLOOD = ("wan-router", "flood")
REFUSED = ("wan-router", "refused")


@contextlib.asynccontextmanager
async def serving():
    """Yield a gateway. Another one reads it before and afterwards, over the same connection."""
    with Gateway() as east, Gateway() as west:
        east.read(west.address)
        await east.echo(west.address)
        yield west
        await east.echo(west.address, b"afterwards")
        assert len(east.linked) == 1


def connect(gateway, source="127.0.0.1"):
    return socket.create_connection(gateway.bound, DEADLINE, (source, 0))


async def asked_by(router):
    """Return the name of the connection that asks a mock gateway."""
    await until(lambda: router.poll(0))
    return router.recv_multipart()[0]


@pytest.mark.parametrize(
    "said",
    [
        random.Random(1).randbytes(1_000),
        b"\1\0",  # ZMTP 1, which has no security
        GREETING,
        GREETING.replace(b"NULL\0", b"CURVE") + b"\6" + (2**40).to_bytes(8, "big"),
    ],
    ids=["noise", "old", "plain", "huge"],
)
async def test_garbage_before_the_handshake(said):
    async with serving() as west:
        with connect(west) as end:
            assert await asyncio.to_thread(is_cut_off, end, said)
            await until(lambda: west.port.connections == 1)
        assert west.asked == [b"hello"]


async def test_a_wrong_key_and_garbage_with_the_right_one(caplog):
    async with serving() as west:
        with asker(west.address, OTHER_KEY) as wrong, asker(west.address) as right:
            wrong.send(b"secret")
            for _ in range(3):
                right.send(b"bad")
            await until(lambda: west.counters["wan-router", "malformed"] == 3)
            await until(lambda: west.counters["wan-router", "handshake"])
        assert west.asked == [b"hello"]
    assert caplog.text.count("invalid message") == 1


async def test_an_oversized_question():
    async with serving() as west:
        with asker(west.address) as dealer:
            dealer.send(b"first")
            await until(lambda: b"first" in west.asked)
            dealer.send(bytes(WAN_FRAME_BYTES_MAX + 1))
            await until(lambda: west.port.connections == 1)
        assert west.asked == [b"hello", b"first"]


async def test_another_key_while_a_question_of_many_parts_is_skipped():
    """libzmq aborts if the rest of a message that is half read goes away."""
    with Gateway() as east, Gateway() as west, asker(west.address) as dealer:
        dealer.send_multipart([b""] * 50_000)
        async with asyncio.timeout(DEADLINE):
            while not west.port._skipping:
                await asyncio.sleep(0)
        west.read(keys=(OTHER_KEY,))
        east.read(west.address, keys=(OTHER_KEY,))
        await east.echo(west.address)

        assert west.asked == [b"hello"]


async def test_a_question_of_several_parts():
    async with serving() as west:
        with asker(west.address) as dealer:
            dealer.send_multipart([b"part"] * 10_001)
            await until(lambda: west.counters["wan-router", "frames"])
        assert (west.asked, west.port.connections) == ([b"hello"], 1)


@pytest.mark.parametrize(
    "limit", ["BACKLOG_BYTES_MAX", "BACKLOGS_BYTES_MAX"], ids=["of one", "of all"]
)
async def test_a_question_that_never_ends(monkeypatch, limit):
    monkeypatch.setattr(inflow, limit, 100_000)
    async with serving() as west:
        async with Relay(west.bound, most=200_000) as relay:
            with asker(relay.address) as dealer:
                dealer.send_multipart([bytes(1_000)] * 1_000)
                await until(lambda: west.counters[FLOOD])
        assert west.asked == [b"hello"]


def slowly(frame):
    time.sleep(0.0002)
    return frame


async def test_a_flood_of_questions():
    """Its host is barred until they are read, and another host is not."""
    async with serving() as west:
        west.answer = slowly
        with asker(west.address, source=ELSEWHERE, SNDHWM=0) as dealer:
            for _ in range(100_000):
                dealer.send(b"flood")
            await until(lambda: west.counters[FLOOD])
            assert not west.port._admits(ELSEWHERE)
            assert west.port._admits("127.0.0.1")
        await until(lambda: west.port._admits(ELSEWHERE))
        assert len(west.asked) < 50_000


async def test_a_barred_host_learns_that_and_returns():
    with Gateway() as east, Gateway() as west:
        admits, west.port._authenticator._admits = west.port._admits, lambda _: False
        east.read(west.address)
        await until(lambda: "takes no connection" in east.error("west", west.address))
        west.port._authenticator._admits = admits
        await east.echo(west.address)


async def test_abandoned_questions_are_dropped_with_the_socket(monkeypatch):
    monkeypatch.setattr(wan_port, "ABANDONED_BYTES_MAX", 1_000)
    monkeypatch.setattr("discoagent.mesh.wan.LOOK_INTERVAL", 0.001)
    with Gateway() as east, Gateway() as west, asker(west.address, SNDHWM=0) as dealer:
        east.read(west.address)
        await east.echo(west.address)
        west.answer = slowly
        for _ in range(100_000):
            dealer.send(b"flood")
        await until(lambda: len(east.linked) == 2)
        await east.echo(west.address, b"afterwards")


async def test_large_questions_beyond_the_rate():
    async with serving() as west:
        west.answer = lambda frame: frame[:100]
        with asker(west.address) as dealer:
            async with asyncio.timeout(DEADLINE):
                while not west.counters["wan-router", "rate"]:
                    before = len(west.asked)
                    dealer.send(bytes(WAN_FRAME_BYTES_MAX))
                    await until(
                        lambda n=before: len(west.asked) > n or west.counters["wan-router", "rate"]
                    )


@pytest.mark.parametrize("limit", ["STRANGERS_MAX", "STRANGERS_PER_HOST_MAX"])
async def test_many_connections_without_the_key(monkeypatch, limit):
    """A new gateway gets through, even from the same host."""
    monkeypatch.setattr(wan_port, limit, 10)
    async with serving() as west:
        with contextlib.ExitStack() as stack, Gateway() as north:
            for _ in range(100):
                stack.enter_context(connect(west))
            await until(lambda: west.counters[REFUSED] == 90)
            assert west.port.connections == 11
            north.read(west.address)
            await north.echo(west.address)


async def test_strangers_do_not_displace_the_handshake_of_another_host(monkeypatch):
    monkeypatch.setattr(wan_port, "STRANGERS_MAX", 10)
    with Gateway() as west, asker(west.address) as slow, contextlib.ExitStack() as stack:
        await until(lambda: west.port.connections)
        for _ in range(100):
            stack.enter_context(connect(west, ELSEWHERE))
        await until(lambda: west.counters[REFUSED] == 91)
        slow.send(b"hello")
        await until(lambda: slow.poll(0))


async def test_many_connections_with_the_key(monkeypatch):
    monkeypatch.setattr(wan_port, "ASKERS_PER_HOST_MAX", 3)
    async with serving() as west:
        with contextlib.ExitStack() as stack, Gateway() as north:
            for _ in range(10):
                stack.enter_context(asker(west.address, source=ELSEWHERE)).send(b"mine")
            await until(lambda: west.counters[REFUSED] == 7)
            assert west.port.connections == 4
            north.read(west.address)
            await north.echo(west.address)


async def test_idle_connections_end(monkeypatch):
    with Gateway() as west, connect(west), asker(west.address) as dealer:
        dealer.send(b"once")
        await until(lambda: west.asked and west.port.connections == 2)
        monkeypatch.setattr(wan_port, "SILENT_ASKER_SECONDS", 0.1)
        await until(lambda: west.counters[REFUSED] == 2)

        assert west.port.connections == 0


async def test_an_asker_that_never_reads(monkeypatch):
    monkeypatch.setattr(wan_port, "UNREAD_TELLS_BYTES_MAX", 8 * WAN_FRAME_BYTES_MAX)
    large = bytes(WAN_FRAME_BYTES_MAX)
    async with serving() as west:
        west.answer = lambda frame: large if frame == b"more" else frame
        with asker(west.address, source=ELSEWHERE, RCVHWM=1, RCVBUF=4096) as dealer:
            for _ in range(50):
                dealer.send(b"more")
            await until(lambda: len(west.asked) == 51)
            assert west.counters["wan-router", "unread"] >= 40

            with asker(west.address) as other:
                other.send(b"more")
                await until(lambda: other.poll(0))


@pytest.mark.parametrize(
    ("messages", "reason"),
    [
        ([[bytes(WAN_FRAME_BYTES_MAX + 1)]], None),
        ([[b"two", b"parts"]], "frames"),
        ([[b"bad"]] * 100_000, "flood"),
        ([[bytes(1_000)] * 10_000], "flood"),  # the relay keeps its end back
    ],
    ids=["oversized", "parts", "flood", "endless"],
)
async def test_answers_that_end_the_connection(monkeypatch, messages, reason):
    monkeypatch.setattr(inflow, "BACKLOG_BYTES_MAX", 2_000_000)
    monkeypatch.setattr("discoagent.mesh.wan_link.SILENCE_SECONDS", 2 * DEADLINE)
    # The relay ends last: libzmq aborts a sender that closes as a half-sent message breaks off.
    async with contextlib.AsyncExitStack() as last:
        with Gateway() as east, mock_gateway(SNDHWM=0) as (router, address):
            relay = await last.enter_async_context(Relay(endpoints.parse(address), most=5_000_000))
            east.read(relay.address)
            await until(lambda: east.linked)
            east.ask("west", relay.address, b"first")
            name = await asked_by(router)
            for parts in messages:
                router.send_multipart([name, *parts])
            await until(lambda: len(east.linked) == 2)
            east.ask("west", relay.address, b"second")
            router.send_multipart([await asked_by(router), b"answer"])
            await until(lambda: east.told)

            assert east.told == [b"answer"]
            assert reason is None or east.counters["wan-dealer", reason] == 1


async def test_invalid_answers_are_counted_and_logged_once(caplog):
    with Gateway() as east, Gateway() as west:
        west.answer = lambda frame: frame.replace(b"lie", b"bad")
        east.read(west.address)
        for _ in range(3):
            await east.echo(west.address)
            east.ask("west", west.address, b"lie")
        await until(lambda: east.counters["wan-dealer", "malformed"] == 3)

        assert (len(east.linked), caplog.text.count("invalid message")) == (1, 1)


async def test_a_gateway_that_never_reads():
    with Gateway() as east, mock_gateway(RCVHWM=1, RCVBUF=4096) as (_, address):
        east.read(address)
        await until(lambda: east.linked)
        for _ in range(200):
            east.ask("west", address, bytes(200_000))

        assert east.counters["wan-dealer", "full"] >= 50

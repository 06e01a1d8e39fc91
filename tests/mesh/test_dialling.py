"""Outcomes of a plain TCP connect to an endpoint."""

import asyncio
import errno
import socket
import time
from collections.abc import Callable
from contextlib import closing

import pytest

from discoagent.core.effects import DialOutcome
from discoagent.core.timing import CONNECT_TIMEOUT
from discoagent.endpoints import Endpoint
from discoagent.mesh.curve import exchange_greetings
from discoagent.mesh.dialling import dial
from tests.mesh.peers import Peer, peers
from tests.waiting import DEADLINE


@pytest.fixture(autouse=True)
def late_greetings_count(monkeypatch: pytest.MonkeyPatch) -> None:
    """A test of a mute process sets its own timeout."""
    monkeypatch.setattr("discoagent.mesh.dialling.GREETING_TIMEOUT", DEADLINE)


async def test_a_zone_that_python_cannot_encode_is_a_failed_connection() -> None:
    assert await dial("[::1%a..b]:1") is DialOutcome.SILENT
    with pytest.raises(OSError, match="names no interface"):
        await exchange_greetings(Endpoint("::1%a..b", 1), b"NULL")


async def at_a_listener(said: Callable[[asyncio.StreamWriter], None]) -> DialOutcome:
    """Dial a server that accepts and then calls `said`."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            said(writer)
            await reader.read()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    async with server:
        return await dial(f"127.0.0.1:{server.sockets[0].getsockname()[1]}", DEADLINE)


async def test_an_agent() -> None:
    """An agent sends its greeting first."""
    with peers(Peer("a")) as (a,):
        assert await dial(a.endpoint, DEADLINE) is DialOutcome.OPEN


async def test_the_round_trip_is_reported() -> None:
    measured: list[float] = []
    with peers(Peer("a")) as (a,):
        await dial(a.endpoint, DEADLINE, connected=measured.append)

    (seconds,) = measured
    assert seconds > 0


async def test_a_pause_of_this_process_is_no_silence() -> None:
    """The agent has answered, and this process was too busy to see it."""
    with peers(Peer("a")) as (a,):
        dialled = asyncio.create_task(dial(a.endpoint, CONNECT_TIMEOUT))
        await asyncio.sleep(0)
        time.sleep(CONNECT_TIMEOUT + 0.1)  # it stands still

        assert await dialled is DialOutcome.OPEN


async def test_a_closed_port() -> None:
    """The host refuses."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]

    assert await dial(f"127.0.0.1:{port}") is DialOutcome.REFUSED


async def test_a_process_that_hangs(monkeypatch: pytest.MonkeyPatch) -> None:
    """It accepts, or its kernel does, and sends nothing."""
    monkeypatch.setattr("discoagent.mesh.dialling.GREETING_TIMEOUT", 0.05)
    assert await at_a_listener(lambda _: None) is DialOutcome.MUTE


async def test_a_process_that_ends_just_now() -> None:
    """The connection ends before the first byte."""
    assert await at_a_listener(lambda writer: writer.close()) is DialOutcome.REFUSED
    assert await at_a_listener(lambda writer: writer.transport.abort()) is DialOutcome.REFUSED


async def test_an_unknown_name() -> None:
    """Without an address, no host has answered or refused."""
    assert await dial("nobody.invalid:7800") is DialOutcome.SILENT


@pytest.mark.parametrize(
    ("found", "outcome"),
    [
        ("refuses answers", DialOutcome.OPEN),
        ("refuses silent answers", DialOutcome.OPEN),
        ("refuses mute", DialOutcome.MUTE),
        ("refuses silent", DialOutcome.SILENT),
        ("refuses refuses", DialOutcome.REFUSED),
        ("unroutable refuses", DialOutcome.REFUSED),
        ("unroutable", DialOutcome.SILENT),
        ("", DialOutcome.SILENT),
    ],
)
async def test_a_name_with_several_addresses(
    monkeypatch: pytest.MonkeyPatch, found: str, outcome: DialOutcome
) -> None:
    """An agent may listen at any address that does not refuse."""
    with (
        peers(Peer("a", bind="127.0.0.1:0")) as (a,),
        socket.create_server(("127.0.0.2", a.transport.bound.port)),
    ):
        port = a.transport.bound.port
        hosts = {"answers": "127.0.0.1", "mute": "127.0.0.2", "refuses": "127.0.0.3"}
        hosts |= {"silent": "silent", "unroutable": "unroutable"}

        async def resolved(_: Endpoint) -> list[Endpoint]:
            return [Endpoint(hosts[it], port) for it in found.split()]

        monkeypatch.setattr("discoagent.mesh.dialling.resolve", resolved)
        monkeypatch.setattr(asyncio.SelectorEventLoop, "sock_connect", connect)
        if "mute" in found:
            monkeypatch.setattr("discoagent.mesh.dialling.GREETING_TIMEOUT", 0.05)

        assert await dial(f"several.invalid:{port}", DEADLINE) is outcome


async def connect(loop, end, address, *, real=asyncio.SelectorEventLoop.sock_connect):
    """Connect, but to two hosts as the kernel does where there is no network to try it in."""
    if address.host == "unroutable":
        raise OSError(errno.ENETUNREACH, "Network is unreachable")
    if address.host == "silent":
        raise TimeoutError
    await real(loop, end, address)


@pytest.mark.parametrize(
    ("error", "outcome"),
    [
        (ConnectionResetError(), DialOutcome.REFUSED),  # accepted by a listener about to close
        (OSError(113, "No route to host"), DialOutcome.SILENT),
        (TimeoutError(), DialOutcome.SILENT),
    ],
)
def test_errors_of_a_connect(
    monkeypatch: pytest.MonkeyPatch, error: OSError, outcome: DialOutcome
) -> None:
    """A reset is an answer of the host itself; no answer is none."""

    async def fail(*_: object) -> None:
        raise error

    monkeypatch.setattr(asyncio.SelectorEventLoop, "sock_connect", fail)

    assert asyncio.run(dial("127.0.0.1:7800")) is outcome

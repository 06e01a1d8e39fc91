"""The memory of streams that are not read. The door and the clients run in this process."""

import asyncio
import gc
import socket
import tracemalloc
from contextlib import asynccontextmanager, contextmanager

import pytest

from discoagent import Disco
from discoagent.aio import AsyncDisco
from discoagent.api.protocol import WATCH_CREDIT, packed
from discoagent.broadcast.limits import BATCH_BYTES, MIB
from discoagent.config.settings import HttpSettings
from discoagent.doors.follower import Follower
from discoagent.doors.http import server
from tests.agent.harness import scratch_directory, start_agent
from tests.doors.http.small_buffers import listen_with_small_buffers
from tests.doors.payloads import NESTED_LISTS, SHAPES, filled
from tests.waiting import DEADLINE, until

pytestmark = pytest.mark.thorough

STREAM_BYTES_MAX = 4 * MIB
QUICK = ("nested lists", "short floats", "escaped text")


@pytest.fixture(scope="module")
def agent():
    with scratch_directory() as directory, start_agent(directory) as agent:
        yield agent


@pytest.fixture
def disco(agent):
    with Disco(agent.socket, timeout=DEADLINE) as disco:
        yield disco


@contextmanager
def traced():
    """Yield a function that returns the most memory that the block has held so far."""
    gc.collect()
    tracemalloc.start()
    try:
        yield lambda: tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def flood(disco, topic, payload):
    """Send enough to fill all batches of a listener, after the first ones with one message each."""
    in_a_batch = BATCH_BYTES // len(packed(payload)) + 1
    for _ in range(WATCH_CREDIT * (1 + in_a_batch)):
        disco.broadcast(topic, "said", payload)


@asynccontextmanager
async def door_of(agent):
    """Yield the port of a door."""
    async with AsyncDisco(agent.socket, timeout=DEADLINE) as disco:
        follower = Follower(disco, max_stale=DEADLINE, socket=agent.socket)
        following = asyncio.create_task(follower.run())
        async with server.serve(follower, HttpSettings(listen="127.0.0.1:0")) as address:
            await until(lambda: follower.current)
            yield int(address.rpartition(":")[2])
        following.cancel()


async def read_events(client, count):
    """Read at least so many events or comments, and keep nothing of them."""
    loop, last = asyncio.get_running_loop(), b""
    while count > 0:
        data = await loop.sock_recv(client, 4_096)
        assert data
        count -= (last + data).count(b"\n\n")
        last = data[-1:]


async def round_trip(port):
    """Return when the door has what the agent has sent, on the connection of its listeners."""
    body = b'{"topic": "other", "event": "said"}'
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    head = b"POST /v1/broadcast HTTP/1.0\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n"
    writer.write(head % len(body) + body)
    assert b" 204 " in await reader.read()
    writer.close()


@pytest.mark.parametrize(
    "shape", [it if it in QUICK else pytest.param(it, marks=pytest.mark.soak) for it in SHAPES]
)
def test_a_stream_of_the_door(agent, disco, monkeypatch, shape):
    """The client stops wherever the door has just got further batches, or may have."""
    monkeypatch.setattr(server, "_listen", listen_with_small_buffers)

    most = asyncio.run(peak_of_a_stream(agent, disco, shape))

    assert WATCH_CREDIT * BATCH_BYTES // 2 < most <= STREAM_BYTES_MAX


async def peak_of_a_stream(agent, disco, shape):
    """Each wait has its own deadline, because tracing takes seconds of CPU time in all."""
    async with door_of(agent) as port:
        with socket.socket() as client:
            client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16_384)
            client.connect(("127.0.0.1", port))
            client.sendall(b"GET /v1/listen?topic=door HTTP/1.1\r\nHost: localhost\r\n\r\n")
            client.setblocking(False)
            await asyncio.wait_for(read_events(client, 1), DEADLINE)
            flood(disco, "door", SHAPES[shape])  # the door's loop stands still meanwhile

            with traced() as peak:
                for _ in range(WATCH_CREDIT // 2 + 1):
                    async with asyncio.timeout(DEADLINE):
                        await read_events(client, 2)
                        await round_trip(port)
                return peak()


@pytest.mark.quick
def test_a_blocking_listener(disco):
    payload = SHAPES["nested lists"]
    with disco.listen("blocking") as listener:
        for _ in range(2 * WATCH_CREDIT):
            disco.broadcast("blocking", "said", payload)
        for _ in range(WATCH_CREDIT):
            listener.poll(DEADLINE)

        with traced() as peak:
            message = listener.poll(DEADLINE)  # the first of a full batch
            most = peak()

    assert message.payload == payload
    assert most <= MIB


async def test_a_watch_of_large_instances(agent, disco):
    meta = {str(key): "x" * 1_000 for key in range(15)}
    for number in range(400):
        disco.register("large", id=str(number), meta=meta)
    async with AsyncDisco(agent.socket, timeout=DEADLINE) as reader:
        with traced() as peak:
            async with reader.watch("large") as watch:
                await anext(watch)
                for _ in range(WATCH_CREDIT):  # the agent sends batches between its answers
                    await reader.ping()
                most = peak()

    assert MIB < most <= STREAM_BYTES_MAX


async def test_a_watch_of_presence(agent, disco):
    meta = filled(NESTED_LISTS, 4_096)
    for key in range(50):
        disco.track("room", str(key), meta)
    async with (
        AsyncDisco(agent.socket, timeout=DEADLINE) as reader,
        reader.watch_presence("room") as watch,
    ):
        with traced() as peak:
            await anext(watch)
            most = peak()
        kinds = [(await anext(watch)).kind for _ in range(50)]

    assert kinds == ["added"] * 49 + ["synced"]
    assert most <= MIB

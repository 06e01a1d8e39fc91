"""What a stopping agent still writes to a client, and for how long, in virtual time."""

import socket
from contextlib import suppress
from types import SimpleNamespace

import pytest

from discoagent.agent.local_api import connections
from discoagent.api.zmtp import OPENING, framed
from tests.agent.harness import scratch_directory
from tests.waiting import until

STEP = 0.05  # seconds between two reads
BUFFER_BYTES = 16 * 1024  # the kernel doubles it


async def stop(monkeypatch, answer_bytes, reads):
    """Return the seconds that the stop takes, and whether the client gets the whole answer.

    The client empties its socket `reads` times during the stop, and once after it.
    """
    steps, received, asked = 0, bytearray(), []

    def read():
        with suppress(BlockingIOError):
            while data := client.recv(1 << 20):
                received.extend(data)

    def sleep(_):
        nonlocal steps
        steps += 1
        if steps <= reads:
            read()

    clock = SimpleNamespace(monotonic=lambda: steps * STEP, sleep=sleep)
    monkeypatch.setattr(connections, "time", clock)
    with scratch_directory() as directory, socket.socket(socket.AF_UNIX) as client:
        local = connections.LocalSocket(str(directory / "a.sock"))
        local.start(lambda name, *_: asked.append(name))
        client.connect(local.path)
        client.sendall(OPENING + framed(b"request"))
        client.settimeout(0)
        await until(lambda: asked)
        local.send(asked[0], bytes(answer_bytes))
        local.close()
        read()
    return steps * STEP, received.endswith(framed(bytes(answer_bytes)))


@pytest.mark.parametrize(
    ("reads", "seconds"),
    [(0, 0.2), (10, 0.7), (1_000, 2.0)],
    ids=["never reads", "stops reading", "reads too slowly"],
)
async def test_writing_goes_on_only_while_a_client_reads(monkeypatch, reads, seconds):
    monkeypatch.setattr(connections, "LAST_BUFFER_BYTES", BUFFER_BYTES)
    took, is_whole = await stop(monkeypatch, 200 * BUFFER_BYTES, reads)
    assert (took, is_whole) == (pytest.approx(seconds, abs=STEP * 1.1), False)


async def test_a_client_that_reads_gets_many_buffers(monkeypatch):
    monkeypatch.setattr(connections, "LAST_BUFFER_BYTES", BUFFER_BYTES)
    took, is_whole = await stop(monkeypatch, 40 * BUFFER_BYTES, reads=1_000)
    assert took > connections.LAST_WORDS
    assert is_whole


async def test_a_busy_client_gets_more_than_the_usual_buffer_afterwards(monkeypatch):
    with socket.socket(socket.AF_UNIX) as probe:
        usual = probe.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF)
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, usual)
        if probe.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF) < 2 * usual:
            pytest.skip("missing: a net.core.wmem_max of at least wmem_default")

    assert await stop(monkeypatch, usual * 3 // 2, reads=0) == (0, True)

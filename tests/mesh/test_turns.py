"""The questions of a host that takes much time wait, and those of others do not."""

import asyncio
import time

from discoagent.mesh import turns
from discoagent.mesh.turns import Turns


def turns_with(delivered):
    def deliver(connection, frame):
        until = time.thread_time() + (3 * turns.BURST if frame == b"costly" else 0)
        while time.thread_time() < until:
            pass
        delivered.put_nowait((connection, frame))

    return Turns(deliver)


async def test_only_the_newest_question_of_a_costly_host_waits():
    delivered = asyncio.Queue()
    it = turns_with(delivered)

    for connection, frame in [(1, b"costly"), (1, b"old"), (2, b"second"), (1, b"new")]:
        it.offer(b"busy", connection, frame)
    it.sweep()
    it.offer(b"calm", 3, b"other")

    assert delivered.qsize() == 2
    assert [await delivered.get() for _ in range(4)] == [
        (1, b"costly"),
        (3, b"other"),
        (1, b"new"),
        (2, b"second"),
    ]


async def test_waiting_questions_are_bounded_and_delay_no_other_host(monkeypatch):
    monkeypatch.setattr(turns, "WAITING_BYTES_MAX", 10)
    it = turns_with(asyncio.Queue())
    it.offer(b"busy", 0, b"costly")

    assert [it.offer(b"busy", connection, bytes(6)) for connection in (1, 1, 2)] == [
        True,
        True,
        False,
    ]
    assert it.offer(b"calm", 3, bytes(6))
    it.close()

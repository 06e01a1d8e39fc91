"""The questions of a host that takes much time wait, and those of others do not."""

import asyncio
import time

from discoagent.mesh import time_shares
from discoagent.mesh.time_shares import TimeShares


def shares_with(delivered):
    def deliver(connection, frame):
        until = time.thread_time() + (3 * time_shares.BURST if frame == b"costly" else 0)
        while time.thread_time() < until:
            pass
        delivered.put_nowait((connection, frame))

    return TimeShares(deliver)


async def test_only_the_newest_question_of_a_costly_host_waits():
    delivered = asyncio.Queue()
    it = shares_with(delivered)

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
    monkeypatch.setattr(time_shares, "WAITING_BYTES_MAX", 10)
    it = shares_with(asyncio.Queue())
    it.offer(b"busy", 0, b"costly")

    assert [it.offer(b"busy", connection, bytes(6)) for connection in (1, 1, 2)] == [
        True,
        True,
        False,
    ]
    assert it.offer(b"calm", 3, bytes(6))
    it.close()

"""Limits the messages that all topics of a server deliver in one pass of the event loop.

The sockets send that slice in the next pass. So neither a crowd nor a flood stalls the loop, and
only a socket that does not read has many unsent messages.
"""

import asyncio
from collections import deque
from collections.abc import Iterator

from discoagent.phoenix.outbox import MESSAGES_PER_PASS

SLICE = MESSAGES_PER_PASS // 2  # sockets must be able to catch up

Delivery = Iterator[None]
"""A generator that delivers messages, and yields whenever `Pace.spend` returns True."""


class Pace:
    """Runs deliveries in round-robin order, so that a flood cannot starve other topics."""

    def __init__(self) -> None:
        self._spent = 0
        self._waiting: deque[tuple[Delivery, asyncio.Future[None]]] = deque()

    def spend(self, cost: int) -> bool:
        """Count some work; return whether the delivery must yield."""
        self._spent += cost
        return self._spent >= SLICE

    async def run(self, delivery: Delivery) -> None:
        """Run a delivery to its end, and raise its error.

        It begins in the caller's task, which keeps a message behind the join of its sender.
        """
        for _ in delivery:  # at most once: the queue exhausts it
            loop = asyncio.get_running_loop()
            if not self._waiting:
                loop.call_soon(self._run_slice)
            done = loop.create_future()
            self._waiting.append((delivery, done))
            await done

    def _run_slice(self) -> None:
        self._spent = 0
        while self._waiting and self._spent < SLICE:
            delivery, done = self._waiting.popleft()
            if done.cancelled():
                continue
            try:
                next(delivery)
            except StopIteration:
                done.set_result(None)
            except Exception as error:  # noqa: BLE001 - `run` raises it
                done.set_exception(error)
            else:
                self._waiting.append((delivery, done))
        if self._waiting:
            asyncio.get_running_loop().call_soon(self._run_slice)

"""Sends the messages of a process one after another, and waits for an agent that is away.

It uses the blocking client. An `AsyncDisco` belongs to one event loop, but `async_to_sync` makes a
loop for each call.
"""

import asyncio
import itertools
import secrets
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from math import inf
from queue import SimpleQueue
from typing import Any

from discoagent.adapters.messaging import pieces
from discoagent.adapters.messaging.threads import LazyThread
from discoagent.api.socket_path import SocketPath
from discoagent.client import Disco
from discoagent.errors import AgentUnavailable, InvalidRequest, TimeoutExpired

PATIENCE = 10.0  # seconds that an outage may last before calls fail; an upgrade takes less
ANSWER_SECONDS = 2.0  # after which a call is repeated
RETRY_SECONDS = 0.05
RETURN_SECONDS = 0.5  # until the host's other processes listen again after a crash of the agent


class Sender:
    """The sending side of one process. Any thread may use it. It starts nothing until it is used.

    `id` is random, and part of each piece.
    """

    def __init__(self, socket: SocketPath | None) -> None:
        self.id = secrets.token_hex(12)
        self.disco = Disco(socket, timeout=ANSWER_SECONDS)
        self._numbers = itertools.count(1)
        self._lock = threading.Lock()
        self._away_since = inf
        self._gave_up_at = -inf
        self._work: SimpleQueue[tuple[Callable[[], Any], Future[Any]] | None] = SimpleQueue()
        self._closing: Future[None] = running_future()
        self._thread = LazyThread("discoagent-send")

    # ---- for threads

    def send(self, topic: str, data: bytes, since: float | None = None) -> None:
        """Send a message; `since` is when its caller began to wait, if that was earlier.

        Raises Refused, and AgentUnavailable if the agent stays away. Then it may have been sent.
        """
        since = time.monotonic() if since is None else since
        with self._lock:
            for payload in pieces.split(data, self.id, self._numbers):
                self._insist(partial(self._broadcast, topic, payload), since)

    def ask[T](self, call: Callable[[], T], since: float | None = None) -> T:
        """Make a call of `disco` that may be repeated. It waits and raises as `send` does."""
        since = time.monotonic() if since is None else since
        with self._lock:
            return self._insist(call, since)

    # ---- for coroutines

    async def send_async(self, topic: str, data: bytes) -> None:
        """Do as `send`. The message is sent even if the caller is cancelled."""
        await outcome_of(self.submit(partial(self.send, topic, data, time.monotonic())))

    def submit[T](self, work: Callable[[], T]) -> Future[T]:
        """Let the sender's thread do something, after all that was submitted before.

        Raises NoThreadError, and then never does it.
        """
        self._thread.start(self._run)
        future: Future[T] = running_future()
        self._work.put((work, future))
        return future

    def close(self) -> None:
        """Close the client after the submitted work. Safe in the garbage collector."""
        if self._thread.started:
            self._work.put(None)
        else:
            self.disco.close()

    async def closed(self) -> None:
        """Wait until `close` has taken effect."""
        if self._thread.runs():
            await outcome_of(self._closing)

    def _run(self) -> None:
        while (task := self._work.get()) is not None:
            _fulfil(*task)
            del task  # or the last message would stay in memory
        _fulfil(self.disco.close, self._closing)

    # ---- attempts

    def _broadcast(self, topic: str, payload: dict[str, Any]) -> None:
        while True:
            try:
                return self.disco.broadcast(topic, pieces.EVENT, payload)
            except InvalidRequest as error:
                if error.kind != "limit":
                    raise
            time.sleep(RETRY_SECONDS)  # the user's processes together are beyond its rate

    def _insist[T](self, call: Callable[[], T], since: float) -> T:
        """Repeat a call until the agent answers, or its outage has lasted too long."""
        if since <= self._gave_up_at:  # or each of a long queue would wait for its own timeout
            raise _absent("this call has waited behind one that failed")
        if since - self._gave_up_at > PATIENCE:  # the agent may have been back in between
            self._away_since = inf
        is_repeated = False
        while True:
            began = time.monotonic()
            try:
                if is_repeated:
                    self.disco.ping()
                    time.sleep(RETURN_SECONDS)
                result = call()
            except (AgentUnavailable, TimeoutExpired) as error:
                self._away_since = min(self._away_since, began)
                if (now := time.monotonic()) - self._away_since >= PATIENCE:
                    self._gave_up_at = now
                    raise _absent(str(error)) from error
                is_repeated = True
                time.sleep(RETRY_SECONDS)
            else:
                self._away_since = inf
                return result


def running_future() -> Future[Any]:
    """Return a future that cannot be cancelled."""
    future: Future[Any] = Future()
    future.set_running_or_notify_cancel()
    return future


async def outcome_of[T](future: Future[T]) -> T:
    """Wait for a future of a thread, which goes on if the caller is cancelled."""
    return await asyncio.wrap_future(future)


def _fulfil[T](work: Callable[[], T], future: Future[T]) -> None:
    try:
        result = work()
    except Exception as error:  # noqa: BLE001 - it is the caller's
        future.set_exception(error)
    else:
        future.set_result(result)


def _absent(reason: str) -> AgentUnavailable:
    return AgentUnavailable(f"the agent has been away for {PATIENCE:g} s or more: {reason}")

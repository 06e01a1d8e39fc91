"""What a client manager has in one process: a sender, and a listener once it serves clients.

Nothing here raises because of the agent. That would end the handler of a client, although the
clients of this process can still be served.

A process begins to listen for its first client, or for its first `emit` with a callback. No client
is answered before the listener has subscribed, or has failed with a warning. If the agent is absent
or hangs, local clients get an event at once, but `emit` and the first clients wait for 10 s. A
refused listener keeps trying, so a reload of the agent's policy is enough.
"""

import asyncio
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress

from discoagent.adapters.callbacks import in_own_task
from discoagent.adapters.messaging import sending
from discoagent.adapters.messaging.receiving import Receiver
from discoagent.adapters.messaging.threads import LazyThread
from discoagent.adapters.socketio.messages import Fields
from discoagent.aio import AsyncDisco
from discoagent.api.socket_path import SocketPath
from discoagent.client.reports import new_troubles
from discoagent.errors import AgentUnavailable, DiscoError, TimeoutExpired
from discoagent.model.message import Message

Unpack = Callable[[bytes], Fields]

ABSENT_RETRY_SECONDS = 0.1  # well within the time that senders give listeners to return
REFUSED_RETRY_SECONDS = 2.0
SWEEP_SECONDS = 5.0


class Link:
    """The part that threads and coroutines have in common. It starts nothing until it is used."""

    def __init__(self, topic: str, socket: SocketPath | None) -> None:
        self._topic = topic
        self._socket = socket
        self._sender = sending.Sender(socket)
        self.id = self._sender.id
        self._receiver = Receiver(self.id)
        self._outages, self._bugs = new_troubles(), new_troubles()
        self._failing_since: float | None = None

    def close(self) -> None:
        """End the listener and the connections. Safe in the garbage collector."""
        self._sender.close()

    @contextmanager
    def _sending(self) -> Iterator[None]:
        try:
            yield
        except DiscoError as error:
            text = f"a message on {self._topic} may not have reached other processes: {error}"
            self._outages.report(("send", error.kind), text)

    @contextmanager
    def _handling(self, message: Fields) -> Iterator[None]:
        try:
            yield
        except Exception as error:  # noqa: BLE001 - of the application's callbacks, for example
            text = f"could not handle `{message['method']}` from {self._topic}"
            self._bugs.report((message["method"], type(error).__name__), text, bug=error)

    def _read(self, message: Message | None, unpack: Unpack) -> Fields | None:
        """Return the message for this process that a result of `poll` completes, if any."""
        self._receiver.expire()
        if message is None or (received := self._receiver.take(message)) is None:
            return None
        try:
            fields = unpack(received.data)
        except ValueError as error:
            self._receiver.skip(received, str(error))
            return None
        # An acknowledgement names the process that it is for; all else names its sender.
        is_for_us = (fields["host_id"] == self.id) == (fields["method"] == "callback")
        return fields if is_for_us else None

    def _note_success(self) -> None:
        self._failing_since = None
        self._outages.end("listen", f"listening on {self._topic} now")

    def _note_failure(self, error: DiscoError, settle: Callable[[], None]) -> float:
        """Call `settle` if clients shall wait no longer. Return the pause before the next try."""
        now = time.monotonic()
        if self._failing_since is None:
            self._failing_since = now
        is_absent = isinstance(error, AgentUnavailable | TimeoutExpired)
        if not is_absent or now - self._failing_since >= sending.PATIENCE:
            text = f"cannot listen on {self._topic}, so clients get only this process's messages"
            self._outages.report("listen", f"{text}: {error}")
            settle()
        return ABSENT_RETRY_SECONDS if is_absent else REFUSED_RETRY_SECONDS


class ThreadLink(Link):
    """Listens in a thread, which is a greenlet under gevent."""

    def __init__(self, topic: str, socket: SocketPath | None) -> None:
        super().__init__(topic, socket)
        self._thread = LazyThread("discoagent-listen")
        self._settled = threading.Event()
        self._closed = False

    def send(self, data: bytes) -> None:
        """Send a message to the other processes."""
        with self._sending():
            self._sender.send(self._topic, data)

    def listen(self, unpack: Unpack, handle: Callable[[Fields], None]) -> None:
        """Start the listener, once. Wait until it is in place, or its failure has been logged.

        Raises NoThreadError.
        """
        self._thread.start(self._run, unpack, handle)
        self._settled.wait()

    def close(self) -> None:
        self._closed = True
        super().close()

    def _run(self, unpack: Unpack, handle: Callable[[Fields], None]) -> None:
        try:
            while not self._closed:
                try:
                    self._follow(unpack, handle)
                except DiscoError as error:
                    if error.kind != "closed":
                        time.sleep(self._note_failure(error, self._settled.set))
        finally:
            self._settled.set()

    def _follow(self, unpack: Unpack, handle: Callable[[Fields], None]) -> None:
        with self._sender.disco.listen(self._topic) as listener:
            self._note_success()
            self._settled.set()
            while not (self._closed or listener.closed):
                if (message := self._read(listener.poll(SWEEP_SECONDS), unpack)) is not None:
                    with self._handling(message):
                        handle(message)


class LoopLink(Link):
    """Listens in a task of the server's event loop, so a message needs no change of threads."""

    def __init__(self, topic: str, socket: SocketPath | None) -> None:
        super().__init__(topic, socket)
        self._task: asyncio.Task[None] | None = None
        self._settled = asyncio.Event()
        self._has_sender = False

    def start_sender(self) -> None:
        """Start the thread that `send` needs. Raises NoThreadError."""
        if not self._has_sender:
            self._sender.submit(lambda: None)
            self._has_sender = True

    async def send(self, data: bytes) -> None:
        """Send a message to the other processes."""
        with self._sending():
            await self._sender.send_async(self._topic, data)

    async def listen(self, unpack: Unpack, handle: Callable[[Fields], Awaitable[None]]) -> None:
        """Do as `ThreadLink.listen`. A listener ends with its loop, and the next loop gets one."""
        if self._task is None or self._task.done() or not self._task.get_loop().is_running():
            self._cancel()
            settled = self._settled = asyncio.Event()
            self._task = asyncio.create_task(self._run(unpack, handle), name="discoagent-listen")
            self._task.add_done_callback(lambda _: settled.set())
        await self._settled.wait()

    def close(self) -> None:
        self._cancel()
        super().close()

    def _cancel(self) -> None:
        if self._task is not None:
            with suppress(RuntimeError):  # its loop is closed
                self._task.get_loop().call_soon_threadsafe(self._task.cancel)

    async def _run(self, unpack: Unpack, handle: Callable[[Fields], Awaitable[None]]) -> None:
        async with AsyncDisco(self._socket, timeout=sending.ANSWER_SECONDS) as disco:
            while True:
                try:
                    await self._follow(disco, unpack, handle)
                except DiscoError as error:
                    await asyncio.sleep(self._note_failure(error, self._settled.set))

    async def _follow(
        self, disco: AsyncDisco, unpack: Unpack, handle: Callable[[Fields], Awaitable[None]]
    ) -> None:
        async with disco.listen(self._topic) as listener:
            self._note_success()
            self._settled.set()
            while not listener.closed:
                if (message := self._read(await listener.poll(SWEEP_SECONDS), unpack)) is not None:
                    with self._handling(message):
                        if message["method"] == "emit":  # frequent, and calls no application code
                            await handle(message)
                        else:
                            await in_own_task(handle, message)
                    if (task := asyncio.current_task()) is not None and task.cancelling():
                        raise asyncio.CancelledError  # the library swallows it within a callback

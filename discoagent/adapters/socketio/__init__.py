"""Client managers for python-socketio and Flask-SocketIO that need no Redis.

sio = socketio.AsyncServer(async_mode="asgi", client_manager=AsyncManager(channel="shop"))
sio = flask_socketio.SocketIO(app, client_manager=Manager(channel="shop"))

messages   packs the messages between servers, and checks those that arrive; pure
link       sends and listens for one process, and logs what fails

An unknown or missing option, or a manager that does not fit its server, raises TypeError, and an
invalid `channel` InvalidRequest. Bytes count as base64, so just under 3 MiB of them fit a message.
Under gevent without its patch, each client is refused, and the server logs a RuntimeError.
"""

import logging
import sys
import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

from discoagent.adapters.messaging.forks import PerProcess
from discoagent.adapters.messaging.names import checked_name
from discoagent.adapters.socketio import messages
from discoagent.adapters.socketio.link import LoopLink, ThreadLink
from discoagent.adapters.socketio.messages import Fields
from discoagent.api.socket_path import SocketPath
from discoagent.system.extras import missing

if (_problem := missing("socketio")) is not None:  # first, because old versions lack these modules
    raise ImportError(_problem)

from socketio.async_pubsub_manager import AsyncPubSubManager
from socketio.packet import Packet
from socketio.pubsub_manager import PubSubManager

__all__ = ["AsyncManager", "Manager"]


_PACKED = "packed"  # the key under which an event of this process keeps its bytes until it is sent
_PATCHED_BY_GEVENT = ("select", "socket", "threading", "time")


class _Common[L: (ThreadLink, LoopLink)]:
    """What both managers add to their base class of python-socketio."""

    name = "discoagent"
    json: Any
    callbacks: dict[Any, dict[int, Any]]
    _link_class: type[L]

    def __init__(
        self,
        *,
        channel: str,
        write_only: bool = False,
        logger: logging.Logger | None = None,
        json: Any = None,
        socket: SocketPath | None = None,
    ) -> None:
        channel = checked_name(channel, "channel")
        # Made on use, because gunicorn forks and lets gevent patch after the application's import.
        self._links: PerProcess[L] = PerProcess(
            partial(self._link_class, f"socketio:{channel}", socket)
        )
        weakref.finalize(self, _close, self._links).atexit = False
        base: Any = super()
        base.__init__(channel=channel, write_only=write_only, logger=logger, json=json)

    @property
    def host_id(self) -> str:
        """The id of this process. With an inherited one, workers would drop each other's events."""
        return self._links.get().id

    @host_id.setter
    def host_id(self, _: str) -> None:
        """Ignore the id that the base class draws."""

    def initialize(self) -> None:
        """Do nothing. The server calls this for its first client only, and lets others pass."""

    def close(self) -> None:
        """End this process's listener and connections, as in a test. A later use begins anew."""
        _close(self._links)

    def _pack(self, message: Fields) -> bytes:
        return message.get(_PACKED) or messages.pack(message, self.json, Packet)

    def _unpack(self, data: bytes) -> Fields:
        return messages.unpack(data, self.json, Packet)

    @contextmanager
    def _preparing(self, message: Fields) -> Iterator[None]:
        """Pack an event before local clients get it. An error here keeps it from all alike."""
        try:
            message[_PACKED] = self._pack(message)
            yield
        except Exception:
            if message["callback"] is not None:
                room, _, number = message["callback"]
                self.callbacks.get(room, {}).pop(number, None)
            raise

    def _dispatch(self, message: Fields) -> Any:
        return getattr(self, f"_handle_{message['method']}")(message)  # `unpack` knows the method


class Manager(_Common[ThreadLink], PubSubManager):  # type: ignore[misc]
    """The `client_manager` of a `socketio.Server` or of Flask-SocketIO, with threads or gevent.

    It carries events and changes of rooms over the broadcasts of this datacenter's agents. A call
    waits for an agent that is away. Once that has lasted 10 s, or if the agent's policy refuses, it
    logs a warning and serves this process's clients. `emit` raises TypeError for what is not JSON
    or bytes, and ValueError for more than 4 MiB.

    Args:
        channel: the name of the application, 1 to 64 letters, digits or `-_.`. Managers with
            different channels see nothing of each other.
        write_only: never listen; for a process that emits but has no clients.
        logger: for the lines of python-socketio's base class; None: the server's.
        json: a module with `dumps` and `loads`, for a manager without a server.
        socket: the path of the agent's socket; None: the default.
    """

    _link_class = ThreadLink

    def set_server(self, server: Any) -> None:
        """Called by the server. Raises RuntimeError with eventlet."""
        if server.is_asyncio_based():
            raise TypeError("an AsyncServer needs AsyncManager, not Manager")
        if server.eio.async_mode == "eventlet":
            advice = (
                'pass async_mode="threading" or async_mode="gevent" to the server, and remove '
                "eventlet.monkey_patch() from servers and background jobs"
            )
            raise RuntimeError(f"discoagent does not work with eventlet: {advice}")
        super().set_server(server)
        admit = server._handle_eio_connect  # noqa: SLF001 - see `_set_gate`

        def gate(*arguments: Any) -> Any:
            self._await_listener()
            return admit(*arguments)

        _set_gate(server, gate)

    def _await_listener(self) -> None:
        if not self.write_only:
            _check_patches(self.server.eio.async_mode)
            self._links.get().listen(self._unpack, self._dispatch)

    def _handle_emit(self, message: Fields) -> None:
        if message["host_id"] == self.host_id:
            with self._preparing(message):
                if message["callback"] is not None:  # this process may have had no client yet
                    self._await_listener()
        super()._handle_emit(message)

    def _publish(self, data: Fields) -> None:
        self._links.get().send(self._pack(data))


class AsyncManager(_Common[LoopLink], AsyncPubSubManager):  # type: ignore[misc]
    """The `client_manager` of a `socketio.AsyncServer`. It never blocks the event loop.

    It has the arguments and the behaviour of `Manager`, and both may share a channel.
    """

    _link_class = LoopLink

    def set_server(self, server: Any) -> None:
        """Called by the server."""
        if not server.is_asyncio_based():
            raise TypeError("a Server needs Manager, not AsyncManager")
        super().set_server(server)
        admit = server._handle_eio_connect  # noqa: SLF001 - see `_set_gate`

        async def gate(*arguments: Any) -> Any:
            await self._await_listener()
            return await admit(*arguments)

        _set_gate(server, gate)

    async def _await_listener(self) -> None:
        if not self.write_only:
            await self._links.get().listen(self._unpack, self._dispatch)

    async def _handle_emit(self, message: Fields) -> None:
        if message["host_id"] == self.host_id:
            with self._preparing(message):
                self._links.get().start_sender()
                if message["callback"] is not None:  # this process may have had no client yet
                    await self._await_listener()
        await super()._handle_emit(message)

    async def _publish(self, data: Fields) -> None:
        await self._links.get().send(self._pack(data))


def _set_gate(server: Any, gate: Any) -> None:
    """Let each new connection pass `gate` before it is answered.

    A manager has no hook for that: `initialize` cannot wait in a loop, and is not called again
    after a fork. `server.instrument()` replaces the handler, but then calls the attribute.
    """
    server._handle_eio_connect = gate  # noqa: SLF001
    server.eio.on("connect", gate)


def _check_patches(async_mode: str) -> None:
    """Refuse gevent without its patch, where the listener would touch greenlets from a thread."""
    if async_mode.startswith("gevent"):
        monkey = sys.modules.get("gevent.monkey")
        if monkey is None or not all(map(monkey.is_module_patched, _PATCHED_BY_GEVENT)):
            advice = 'call gevent.monkey.patch_all() first, or pass async_mode="threading"'
            raise RuntimeError(f"async_mode is {async_mode}, which needs its patch: {advice}")


def _close[L: (ThreadLink, LoopLink)](links: PerProcess[L]) -> None:
    if (link := links.pop()) is not None:
        link.close()

"""Retries the logouts whose call has failed or was cancelled, for as long as the process runs."""

import asyncio
import os
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

from discoagent.api.socket_path import CLIENT_VARIABLE
from discoagent.client._sync.connection import Connection
from discoagent.client.session import Call
from discoagent.client.shortages import NoDescriptorError, NoThreadError, start_thread
from discoagent.errors import AgentUnavailable, DiscoError
from discoagent.phoenix.shared import RETRY_SECONDS
from discoagent.portability import after_fork_in_child
from discoagent.system.troubles import Troubles

LATE_SECONDS = 3_600.0  # for which a logout is retried


class LateLogouts:
    """The pending logouts of this process. Each agent's socket has a thread while it has any."""

    def __init__(self) -> None:
        self._troubles = Troubles("presence")
        self._clear()
        after_fork_in_child(self._clear)  # the parent sends them

    def _clear(self) -> None:
        self._lock = threading.Lock()
        # By the agent's socket and the key: the request and its deadline, the earliest first.
        self._pending: dict[str | None, dict[str, tuple[Call[Any], float]]] = {}

    @contextmanager
    def retrying(self, path: str | None, key: str, call: Call[Any]) -> Iterator[None]:
        """Send this logout later if the block ends without an answer of the agent."""
        # Read now: an application's test may restore the variable, and with it the real agent.
        path = path or os.environ.get(CLIENT_VARIABLE) or None
        try:
            yield
        except AgentUnavailable, NoDescriptorError, asyncio.CancelledError:
            try:
                self._add(path, key, call)
            except NoThreadError as error:
                self._report_lost(error)
            raise

    def _add(self, path: str | None, key: str, call: Call[Any]) -> None:
        with self._lock:
            if path not in self._pending:
                start_thread("discoagent-logouts", self._send_all, path)
            pending = self._pending.setdefault(path, {})
            pending.pop(key, None)
            pending[key] = call, time.monotonic() + LATE_SECONDS

    def _send_all(self, path: str | None) -> None:
        while True:
            with self._lock:
                pending = self._pending[path]
                if not pending:
                    del self._pending[path]
                    return
                key = next(iter(pending))
                logout = call, deadline = pending[key]
            try:
                # A stalled agent gets the whole time, because it would execute each repetition.
                seconds = max(deadline - time.monotonic(), RETRY_SECONDS)
                with closing(Connection(path, seconds)) as connection:
                    connection.ask(call, seconds).result()
            except DiscoError as error:
                if time.monotonic() < deadline:
                    time.sleep(RETRY_SECONDS)
                    continue
                self._report_lost(error)
            with self._lock:
                if pending[key] is logout:  # or else the id was logged out again meanwhile
                    del pending[key]

    def _report_lost(self, error: DiscoError) -> None:
        text = f"gave up a logout, so its sockets may still be open: {error.message}"
        self._troubles.report(error.kind, text, "run `discoctl doctor`")

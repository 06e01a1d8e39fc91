"""Looks at haproxy again and again, and tells the log and systemd what keeps it out of date."""

import time
from collections.abc import Callable
from math import inf

from discoagent.cli.commands.proxy.haproxy import RELOAD_SECONDS, Haproxy
from discoagent.cli.commands.proxy.requirements import haproxy_problem, port_problem
from discoagent.system.systemd import Manager

LOOK_SECONDS = 1.0
QUICK_LOOK_SECONDS = 0.05  # while a worker is about to start
TROUBLE_SECONDS = 3.0  # a shorter trouble is a normal start or restart, and is not reported
START_SECONDS = 10.0  # for so long, later units wait for the port


class Supervision:
    """The unit's status line is the lasting trouble, or empty; `discoctl doctor` reads it."""

    def __init__(
        self, haproxy: Haproxy, port: int, manager: Manager, report: Callable[[str], None]
    ) -> None:
        self.haproxy = haproxy
        self._port = port
        self._manager = manager
        self._report = report
        self._ready_at = time.monotonic() + START_SECONDS  # at the latest; infinite once ready
        self._troubled_since = inf
        self._reported: str | None = None

    def look(self, obstacle: str | None) -> float:
        """Update haproxy; return the seconds until the next look.

        `obstacle` is why the file is not up to date, which its writer logs itself.
        """
        error = None
        try:
            self.haproxy.update()
        except OSError as raised:
            error = raised
        now = time.monotonic()
        reloading_for = now - self.haproxy.reloading_since
        is_troubled = bool(obstacle or error) or reloading_for > RELOAD_SECONDS
        self._troubled_since = min(self._troubled_since, now) if is_troubled else inf
        is_lasting = now >= self._troubled_since + TROUBLE_SECONDS
        status = (obstacle or self._cause(error)) if is_lasting else ""
        if not obstacle and (is_lasting or not is_troubled):
            self._log(status or None)
        if self._ready_at != inf and (error is None or now >= self._ready_at):
            self._ready_at = inf
            self._manager.ready(status)
        self._manager.waiting(status)
        self._manager.tick(lambda: status)
        is_starting = (error and not is_lasting) or 0 <= reloading_for < TROUBLE_SECONDS
        return QUICK_LOOK_SECONDS if is_starting else LOOK_SECONDS

    def _cause(self, error: OSError | None) -> str:
        if error is None:
            return "haproxy has not loaded its file; its log says why"
        if isinstance(error, (ConnectionRefusedError, FileNotFoundError)):
            cause = haproxy_problem() or port_problem(self._port) or "its log says why"
            return f"haproxy does not run; {cause}"
        return f"haproxy does not answer: {error.strerror or error}"

    def _log(self, trouble: str | None) -> None:
        if trouble != self._reported:
            self._report(trouble or "haproxy is up to date again")
        self._reported = trouble

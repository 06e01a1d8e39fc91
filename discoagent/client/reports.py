"""Logs what no call can raise: failures in the background, and warnings about filters."""

import logging
import time

from discoagent.errors import AgentUnavailable, DiscoError, TimeoutExpired
from discoagent.system.troubles import NEVER, Troubles

ABSENCE_SECONDS = 10.0  # of the agent, before that is logged; a restart takes less

_log = logging.getLogger("discoagent.client")
filter_log = logging.getLogger("discoagent.client.filters")
filter_warnings = Troubles(None, repeats=NEVER, log=filter_log)  # once for each filter


def new_troubles(*, once: bool = False) -> Troubles:
    """Return a kind of troubles of the client. `once`: their lines are not repeated."""
    return Troubles("client", repeats=NEVER if once else None, log=_log)


class Outage:
    """The failed attempts to reach the agent. Each kind of reason is logged once in an outage."""

    def __init__(self, effect: str, troubles: Troubles) -> None:
        """`effect` begins each line. Several outages may share `troubles`, and so their bound."""
        self._effect = effect
        self._troubles = troubles
        self._began: float | None = None

    def add(self, error: DiscoError, *, logs_absence: bool) -> None:
        """Add a failed attempt. Without `logs_absence` only a refusal is logged."""
        now = time.monotonic()
        if self._began is None:
            self._began = now
        if error.kind == "closed":
            return
        if error.kind == "limit" or not isinstance(error, AgentUnavailable | TimeoutExpired):
            self._troubles.report(error.kind, f"{self._effect}: {error}")
        elif logs_absence and now - self._began >= ABSENCE_SECONDS:
            self._troubles.report(error.kind, f"{self._effect}: {error}", "run `discoctl doctor`")

    def end(self) -> None:
        """End the outage, if there is one, because the agent has answered."""
        if self._began is not None:
            self._began = None
            self._troubles.clear()


_of_watches = new_troubles(once=True)  # a process may have thousands, which fail together


def watch_outage(noun: str = "watch") -> Outage:
    """Return the outage of a watch, or of a listener."""
    return Outage(f"a {noun} waits for the agent", _of_watches)

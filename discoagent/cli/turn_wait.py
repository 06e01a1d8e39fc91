"""The wait for this host's turn, which `turn` and `maint on --wait-turn` share.

The agent knows nothing of jobs. A job is a maintenance whose reason ends with the identity of its
process, so other commands on this host can tell whether it still runs.
"""

import contextlib
import os
import re
import signal
from collections.abc import Iterator
from typing import Any, NamedTuple, Never

from discoagent.cli.child import STOPPING, not_ignored
from discoagent.cli.command import GlobalOptions
from discoagent.cli.output import info
from discoagent.cli.views import plain
from discoagent.client._sync.client import Disco
from discoagent.client.session import Call
from discoagent.errors import DiscoError
from discoagent.model.results import TrafficRule
from discoagent.system.proc import start_of

JOB_VARIABLE = "DISCO_TURN"
_JOB = re.compile(r", job ([0-9]{1,9})-[0-9a-f]{4}$")


def job_suffix(pid: int) -> str:
    """Return the end of a job's reason. The start time tells it from later ones with its pid."""
    return f", job {pid}-{(start_of(pid) or 0) % 0x10000:04x}"


def _is_of_running_job(reason: str) -> bool:
    found = _JOB.search(reason)
    return bool(found and start_of(int(found[1])) and found[0] == job_suffix(int(found[1])))


class NodeStatus(NamedTuple):
    """What a job needs of the agent's status."""

    node: str
    maint: str | None  # the reason of the node's maintenance, which may be empty
    turn_age_ms: int | None
    uptime_ms: int
    is_ready: bool

    @classmethod
    def ask(cls, disco: Disco) -> NodeStatus:
        """Ask the agent."""
        it = disco.status()
        maint = None if it["maint"] is None else it["maint"]["reason"] or ""
        return cls(it["node"], maint, it["turns"].get(it["node"]), it["uptime_ms"], it["ready"])

    def turn(self, disco: Disco) -> TrafficRule | None:
        """Return the node's turn, if it has one."""
        rules = [] if self.turn_age_ms is None else disco.traffic()["rules"]
        return next(
            (it for it in rules if it["action"] == "turn" and it["node"] == self.node), None
        )


class StoppedError(BaseException):
    """A signal has ended the command while no child of it ran; `code` is the exit code."""

    def __init__(self, number: int) -> None:
        self.code = 128 + number


class TurnWait:
    """One command's wait. `arguments` are those of `Disco.wait_turn`.

    After a boot, it leaves an earlier turn of this host `return_seconds` to end.
    """

    def __init__(
        self, options: GlobalOptions, arguments: dict[str, Any], return_seconds: float = 0.0
    ) -> None:
        self._options, self._arguments, self._return_ms = options, arguments, 1000 * return_seconds
        self._reason: str = arguments.get("reason") or ""
        self._may_have_begun = False
        self._signal: int | None = None
        self.is_nested = False  # the job that has the turn has started this command

    def wait(self) -> list[str]:
        """Return once this node is in maintenance, with the nodes that have not confirmed that."""
        with self._options.client(_WaitingDisco, waits=True) as disco:
            disco.waiter, timeout = self, self._options.timeout
            unconfirmed = disco.wait_turn(timeout=timeout, report=self._report, **self._arguments)
        self._raise_if_stopped()
        return unconfirmed

    def _raise_if_stopped(self) -> None:
        """Python discards the error of a signal handler that has run within a finalizer."""
        if self._signal is not None:
            raise StoppedError(self._signal)

    def _report(self, reason: str) -> None:
        info(f"waiting: {plain(reason)}", quiet=self._options.quiet)

    def local_answer(self, disco: Disco) -> list[str] | None:
        """Return the reasons to wait, if this host's jobs decide them; else None."""
        self._raise_if_stopped()
        status = NodeStatus.ask(disco)
        if status.maint and status.maint == os.environ.get(JOB_VARIABLE):
            self.is_nested = True
            return []
        # The agent lets any request continue this host's turn, so that it can be repaired.
        if (turn := status.turn(disco)) and (reason := turn["reason"] or "") != self._reason:
            if _is_of_running_job(reason):
                return [f"another job has this node's turn ({reason})"]
            if status.uptime_ms < min(status.turn_age_ms or 0, self._return_ms):
                return [f"this node is not back from its turn ({reason or 'no reason given'})"]
        self._may_have_begun |= status.maint is None
        return None

    @contextlib.contextmanager
    def leaving_nothing(self) -> Iterator[None]:
        """Raise StoppedError for a signal. After any error, end the maintenance that this began."""

        def stop(number: int, _: object) -> Never:
            self._signal = number
            raise StoppedError(number)

        before = {number: signal.signal(number, stop) for number in not_ignored(STOPPING)}
        try:
            yield
        except BaseException:
            if self._may_have_begun:  # even if the agent's answer has not arrived
                with contextlib.suppress(DiscoError), self._options.disco(waits=True) as disco:
                    self._undo(disco)
            raise
        finally:
            for number, handler in before.items():
                signal.signal(number, handler)

    def _undo(self, disco: Disco) -> None:
        status = NodeStatus.ask(disco)
        # Without a reason, only the turn tells it from a plain `maint on`.
        if status.maint == self._reason and (self._reason or status.turn_age_ms is not None):
            disco.maint(on=False, node_only=True)


class _WaitingDisco(Disco):
    waiter: TurnWait

    def _attempt_turn(self, call: Call[list[str]]) -> list[str]:
        reasons = self.waiter.local_answer(self)
        return super()._attempt_turn(call) if reasons is None else reasons

"""Keeps the file of `render` up to date: when it is written, and when its commands run.

The file stays as it is while the agent is not ready or isolated, and for some seconds after a
service has lost all its instances. Those seconds do not pass while the agent is alone, because it
then knows no instance of another node, nor while it cannot read its stored state. So a proxy
continues with its last good configuration.
"""

import shlex
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING

from discoagent.cli.commands.render.remote_services import RemoteServices
from discoagent.cli.commands.render.shell import run_script
from discoagent.cli.commands.render.template import NAMES_SECONDS, Template
from discoagent.client.choice import WatchedInstances
from discoagent.errors import AgentUnavailable, DatacenterUnreachable, DiscoError, TimeoutExpired
from discoagent.system.output_files import OutputFile

if TYPE_CHECKING:
    from discoagent.client import Disco

DONE, FAILED = 0, 1
APART_SECONDS = 0.5  # between two new files, and so between two reloads
RETRY_SECONDS = 1.0  # before another attempt if the agent is not ready, or the disk is full
LOOK_SECONDS = 1.0  # between two checks of the nodes, whose changes are no events
REMOTE_SECONDS = 0.1  # between two looks at the watches of other datacenters
COMMAND_SECONDS = 60.0  # for --check and --exec
PAUSE_MAX = 60.0  # between two runs of a failing command; the pauses double up to this
UNNAMED = "any service"  # of an older file whose template lists all services


def attempts(
    disco: "Disco",
    instances: WatchedInstances,
    remote: RemoteServices,
    rendering: "Rendering",
    pace: "RenderSchedule",
) -> Iterator[int | None]:
    """Follow the services, render when it is due, and yield each exit code; None: not yet."""
    looked = 0.0  # at the nodes
    with disco.watch(on_link=rendering.take_link) as watch:
        while not watch.closed:
            now = time.monotonic()
            due = pace.due() if instances.synced else None
            if due is not None and due <= now:
                code, again = rendering.attempt(now)
                pace.rendered(now, again)
                yield code
                continue
            if rendering.exec_retry.is_due(now):
                rendering.execute()
                continue
            longest = REMOTE_SECONDS if remote else LOOK_SECONDS
            event = watch.poll(longest if due is None else min(due - now, longest))
            if event is not None:
                instances.apply(event)
            elif not instances.synced:
                yield None
            now = time.monotonic()
            look = rendering.uses_members and now >= looked + LOOK_SECONDS
            if remote.take_changes() or event is not None or look:
                looked = now
                pace.change(now)


class RenderSchedule:
    """The time to render: after a pause in the changes, but not too long after the first one."""

    def __init__(self, pause: float, longest: float) -> None:
        self._pause = pause
        self._longest = longest
        self._first: float | None = None  # of the changes that are not rendered yet
        self._last = 0.0
        self._earliest = 0.0
        self._again: float | None = None

    def change(self, now: float) -> None:
        """Record a change."""
        self._first = now if self._first is None else self._first
        self._last = now

    def due(self) -> float | None:
        """Return the time at which to render, or None before the next change."""
        if self._first is None:
            return self._again
        settled = min(self._last + self._pause, self._first + self._longest)
        due = max(settled, self._earliest)
        return due if self._again is None else min(due, self._again)

    def rendered(self, now: float, again: float | None) -> None:
        """Record an attempt, which is to be repeated at `again` unless a change comes first."""
        self._first, self._again = None, again
        self._earliest = now + APART_SECONDS


class RetrySchedule:
    """The time to run a failed command again, after pauses that grow."""

    def __init__(self) -> None:
        self.due: float | None = None  # None: it has not failed
        self._pause = RETRY_SECONDS

    def is_due(self, now: float) -> bool:
        """Return whether to run the command again now."""
        return self.due is not None and self.due <= now

    def failed(self, now: float) -> None:
        """Record a failure."""
        self.due = now + self._pause
        self._pause = min(self._pause * 2, PAUSE_MAX)

    def reset(self) -> None:
        """Forget the failures."""
        self.due, self._pause = None, RETRY_SECONDS


class Rendering:
    """One file and its template. `hindrance`: why not to use the agent's answers, or None."""

    def __init__(
        self,
        disco: "Disco",
        template: Template,
        target: OutputFile,
        *,
        report: Callable[[str], None],
        check: str | None,
        then: str | None,
        allow_empty: float,
    ) -> None:
        self.hindrance: str | None = "the agent has not sent all instances yet"
        self._disco = disco
        self._template = template
        self._target = target
        self._report = report
        self._reported = ""
        self._check = check
        self._then = then
        self._allow_empty = allow_empty
        self._linked = True
        # The services with instances in the file; None: any, it is older than this process.
        self._filled: set[str] | None = None if target.read() else set()
        self._elsewhere: set[str] = set()  # those with an instance on another node
        self._empty_since: dict[str, float] = {}
        self._known_empty: set[str] = set()  # the services that were reported to have no instances
        self._alone = self._unread = False
        self._awaited: set[str] = set()  # the services that the agent has lacked, alone or unread
        self._refused: bytes | None = None  # the text for which --check has last failed
        self._check_retry = RetrySchedule()
        self.exec_retry = RetrySchedule()

    def take_link(self, up: bool) -> None:  # noqa: FBT001 - called by the client
        """Record that the agent went away or came back."""
        self._linked = up

    @property
    def uses_members(self) -> bool:
        """True if the text depends on the nodes."""
        return self._template.used_members

    def attempt(self, now: float) -> tuple[int | None, float | None]:
        """Update the file.

        Returns: the exit code, or None if the update has to wait; and the time of the next attempt,
        or None to wait for the next change.
        """
        self.hindrance = self._find_hindrance()
        if self.hindrance is not None:
            return self._wait(now)
        try:
            text = self._template.render().encode(errors="surrogateescape")
        except (AgentUnavailable, DatacenterUnreachable, TimeoutExpired) as error:
            self.hindrance = error.message  # of a request for the members, or another datacenter
            return self._wait(now)
        except Exception as error:  # noqa: BLE001 - an expression in a template may raise any
            self._say(self._template.fault(error))
            # The agent may accept later what it refuses now, such as a new datacenter.
            return FAILED, now + RETRY_SECONDS if isinstance(error, DiscoError) else None
        try:
            return self._update(text, now)
        except DiscoError as error:
            self._say(error.message)
            return error.code, now + RETRY_SECONDS

    def _wait(self, now: float) -> tuple[None, float]:
        """Report the hindrance; return the same as `attempt`."""
        self._say(f"{self._target.path} stays as it is: {self.hindrance}")
        return None, now + RETRY_SECONDS

    def _update(self, text: bytes, now: float) -> tuple[int | None, float | None]:
        """Put a text into the file, unless it is there; return the same as `attempt`."""
        again = time.monotonic() + NAMES_SECONDS if self._template.used_names else None
        if text != self._target.read():
            if self._awaits_agent():
                return self._wait(now)
            if (until := self._full_until(now)) > now:
                names = ", ".join(sorted(self._empty_since))
                self._say(f"{self._target.path} stays as it is for now: no instances of {names}")
                self._known_empty.update(self._empty_since)
                return None, min(until, again or until)
            self._report_empty()  # before --check, which may fail for that very reason
            if not self._write(text):
                due = self._plan_check(text)
                return FAILED, min(due, again or due)
        self._filled = {name for name, number in self._template.used.items() if number}
        self._elsewhere = self._template.used_elsewhere & self._filled
        self._empty_since.clear()
        self._awaited, self._refused = set(), None
        return DONE if self.exec_retry.due is None else FAILED, again

    def _report_empty(self) -> None:
        """Name each service without instances once, because its name may be mistyped."""
        empty = {name for name, number in self._template.used.items() if not number}
        if new := empty - self._known_empty:
            self._say(f"the template finds no instances of {', '.join(sorted(new))}")
        self._known_empty = empty

    def _plan_check(self, text: bytes) -> float:
        """Return when to check a refused text again. As for --exec, a new text begins anew."""
        retry, now = self._check_retry, time.monotonic()
        if text != self._refused:
            self._refused = text
            retry.reset()
        if retry.due is None or retry.is_due(now):  # else a change has caused this attempt
            retry.failed(now)
        assert retry.due is not None
        return retry.due

    def execute(self) -> None:
        """Run the command of --exec; if it fails, plan the next run."""
        if self._run(self._then):
            if self.exec_retry.due is not None:
                self._say(f"`{self._then}` has succeeded")
            self.exec_retry.reset()
        else:
            self.exec_retry.failed(time.monotonic())

    def _find_hindrance(self) -> str | None:
        try:
            status = self._disco.status() if self._linked else None
        except (AgentUnavailable, TimeoutExpired):
            status = None
        if status is None:
            return "the agent is away"
        self._alone, self._unread = status["alone"], status["state_unread"]
        if not status["ready"]:
            return "the agent is not ready yet"
        return "the agent is isolated from its peers" if status["isolated"] else None

    def _awaits_agent(self) -> bool:
        """Return whether the file would lose a service that the agent cannot know at the moment."""
        if not ((self._alone or self._unread) and self._allow_empty):
            return False
        used, lists_all = self._template.used, self._template.used_services
        empty = {name for name, number in used.items() if not number}
        if self._filled is None:
            self._awaited = empty | ({UNNAMED} if lists_all else set())
        else:  # a loop over all services does not name those that are gone
            unknown = self._filled if self._unread else self._elsewhere
            gone = unknown - used.keys() if lists_all else set()
            self._awaited = (empty & unknown) | gone
        if not self._awaited:
            return False
        self._empty_since.clear()  # the instances of the first peer arrive only after its greeting
        lack = f"may lack instances of {', '.join(sorted(self._awaited))}"
        self.hindrance = (
            f"the agent cannot read its stored state, and {lack}; `discoctl doctor` says why"
            if self._unread
            else f"the agent is alone, and {lack}; if it is alone on purpose, use --allow-empty 0"
        )
        return True

    def _full_until(self, now: float) -> float:
        """Return the time until which the file stays as it is because a service is empty."""
        used = self._template.used
        empty = [name for name, number in used.items() if not number]
        if not any(used.values()):  # a loop over all services does not name those that are gone
            empty += self._filled or ()
        lost = [name for name in empty if self._filled is None or name in self._filled]
        lost += (name for name in self._awaited if not used.get(name))
        self._empty_since = {name: self._empty_since.get(name, now) for name in lost}
        return max(self._empty_since.values(), default=now) + self._allow_empty if lost else now

    def _write(self, text: bytes) -> bool:
        """Write the file and run the command of --exec; return False if the check has failed."""
        if not self._target.write(text, self._accepts if self._check else None):
            return False
        self._reported = ""
        if not self._target.is_stdout:
            self._say(f"{self._target.path} is written")
        self.exec_retry.reset()
        self.execute()
        return True

    def _accepts(self, new: Path) -> bool:
        """Run the command of --check on a new file."""
        return self._run(self._check, new)

    def _run(self, command: str | None, file: Path | None = None) -> bool:
        """Run a command in a shell, if there is one, with `file` for {}; return its success."""
        if command is None:
            return True
        script = command if file is None else command.replace("{}", shlex.quote(str(file)))
        code = run_script(script, COMMAND_SECONDS)
        if code is None:
            self._say(f"`{command}` was stopped after {COMMAND_SECONDS:g} s")
        elif code:
            self._say(f"`{command}` failed with code {code}")
        return code == 0

    def _say(self, text: str) -> None:
        """Report a text, unless it is the same as the last one."""
        if text != self._reported:
            self._report(text)
        self._reported = text

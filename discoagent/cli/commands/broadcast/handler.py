"""Runs the CMD of `listen` for one message.

CMD has a process group of its own. It is usually a script, and a signal to the shell alone would
leave behind the shell's child.
"""

import os
import signal
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from discoagent.cli.child import STOPPING, Child, Ending, NotStartedError, Signals, not_ignored
from discoagent.cli.views import plain_json
from discoagent.model.message import Message
from discoagent.syscalls import memory_file
from discoagent.system.proc import Stat

PATIENCE_SECONDS = 5.0  # between SIGTERM and SIGKILL
KILL_SECONDS = 2.0  # for the end after SIGKILL
LOOK_SECONDS = 0.05  # the end of a grandchild sends this process no signal


def handle(command: Sequence[str], message: Message, deadline: float | None) -> str | None:
    """Run the command to its end; return its failure, or None.

    At `deadline`, a monotonic time, it is stopped and TimeoutError is raised. A signal that ends
    this process takes effect once the command is stopped.
    """
    if deadline is not None and time.monotonic() >= deadline:
        raise TimeoutError
    # Stdin is a file, so it may stay unread.
    with Signals(not_ignored(STOPPING), discards=False) as signals, memory_file("payload") as stdin:
        stdin.write(f"{plain_json(message.payload or {})}\n".encode())
        stdin.seek(0)
        try:
            child = Child(
                command, signals, apart=True, variables=_variables(message), stdin=stdin.fileno()
            )
        except NotStartedError as error:
            return str(error)
        ending = _wait(child, signals, deadline)
    return f"{command[0]} failed: {ending.cause}" if ending and ending.code else None


def _variables(message: Message) -> dict[str, str]:
    """Return all four variables, even if empty, so that none is inherited from this process."""
    texts = {
        "DISCO_TOPIC": message.topic,
        "DISCO_EVENT": message.event or message.kind,
        "DISCO_SENDER_NODE": message.node or "",
        "DISCO_SENDER_UID": "" if message.uid is None else str(message.uid),
    }
    # In UTF-8 like the payload: the encoding of the locale may lack a sender's characters.
    return {name: os.fsdecode(text.encode()) for name, text in texts.items()}


def _wait(child: Child, signals: Signals, deadline: float | None) -> Ending | None:
    """Return the ending of the child; None if it was stopped for a signal, which is pending."""
    while (ending := child.poll()) is None:
        got = signals.next(None if deadline is None else max(deadline - time.monotonic(), 0))
        if got is None:
            _stop_group(child, signals)
            raise TimeoutError
        if got.si_signo in STOPPING:
            _stop_group(child, signals)
            signal.raise_signal(got.si_signo)
            return None
    return ending


def _stop_group(child: Child, signals: Signals) -> None:
    """Send SIGTERM to the child's group, and SIGKILL if it takes too long or a signal arrives."""
    for number, seconds in ((signal.SIGTERM, PATIENCE_SECONDS), (signal.SIGKILL, KILL_SECONDS)):
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(child.pid, number)
            os.killpg(child.pid, signal.SIGCONT)
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            if child.poll() is not None and not _has_members(child.pid):
                return
            got = signals.next(LOOK_SECONDS)
            if got is not None and got.si_signo in STOPPING:
                break


def _has_members(group: int) -> bool:
    """Return whether a process of the group runs. Zombies do not count: init may reap late."""
    for pid in filter(str.isdecimal, os.listdir("/proc")):
        with suppress(OSError, IndexError):  # it has ended meanwhile
            stat = Stat(Path("/proc", pid, "stat").read_bytes())
            if stat.group == group and not stat.has_ended:
                return True
    return False

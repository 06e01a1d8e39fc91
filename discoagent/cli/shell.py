"""Runs a command, such as that of `render --exec`, for a limited time.

What a command leaves behind in time, such as a daemon, is never touched.
"""

import os
import signal
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress

from discoagent.system.proc import children


def run_script(script: str, seconds: float) -> int | None:
    """Return the exit code of a script, or None if it was killed with its children for its time."""
    try:
        with killed_with_children(["/bin/sh", "-c", script], stdout=2) as shell:  # ours is for data
            return shell.wait(seconds)
    except subprocess.TimeoutExpired:
        return None


@contextmanager
def killed_with_children(argv: Sequence[str], *, stdout: int) -> Iterator[subprocess.Popen[bytes]]:
    """Run a command; if the block fails, kill it with its children.

    It gets a process group of its own, except on a terminal: there that would keep Ctrl-C from it,
    and stop a `sudo` that asks for a password.
    """
    apart = not _has_terminal()
    with subprocess.Popen(
        argv, stdin=subprocess.DEVNULL, stdout=stdout, process_group=0 if apart else None
    ) as process:
        try:
            yield process
        except Exception:
            for pid in [-process.pid] if apart else _descendants(process.pid):
                with suppress(ProcessLookupError, PermissionError):
                    os.kill(pid, signal.SIGKILL)
            raise
        finally:
            process.kill()  # no effect if it has ended


def _has_terminal() -> bool:
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK))
    except OSError:
        return False
    return True


def _descendants(pid: int) -> list[int]:
    """Return a process and its descendants; parents come first, so that none starts another."""
    found = [pid]
    for parent in found:
        with suppress(OSError):  # it has ended meanwhile
            for thread in os.listdir(f"/proc/{parent}/task"):
                found.extend(children(parent, int(thread)))
    return found

"""Processes for tests: started, read line by line, and ended with the test."""

import contextlib
import os
import re
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import TracebackType
from typing import Self, cast

from tests.agent import preloaded
from tests.house.project import ROOT

DEADLINE = 20.0  # seconds that anything may take before the test fails


def _started(
    argv: Sequence[str], environ: Mapping[str, str], stdin: int | None
) -> "subprocess.Popen[str]":
    """Start a program; an agent or a door by fork, unless it needs another interpreter or input."""
    ours = [*argv[:2]] == [sys.executable, "-m"] and argv[2] in preloaded.LOADED
    usual = all(name.startswith("DISCO") for name, _ in environ.items() - os.environ.items())
    if preloaded.in_use and ours and usual and stdin is None:
        return cast("subprocess.Popen[str]", preloaded.Forked(argv[3:], environ, argv[2]))
    return subprocess.Popen(
        argv,
        cwd=ROOT,
        env=environ,
        stdin=subprocess.DEVNULL if stdin is None else stdin,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )


class Running:
    """A started process whose output (both streams) is read line by line.

    The block fails at its end if the process died of a signal that `signal` did not send. Above all
    this is an abort, which a test that restarts the process would not notice.
    """

    def __init__(
        self,
        argv: Sequence[str],
        environ: Mapping[str, str] | None = None,
        stdin: int | None = None,
    ) -> None:
        self.lines: list[str] = []
        self._sent: set[int] = set()
        self._arrived = threading.Condition()
        self._ended = False
        self.process = _started(argv, {**clean_environment(), **(environ or {})}, stdin)
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            with self._arrived:
                self.lines.append(line.rstrip("\n"))
                self._arrived.notify_all()
        with self._arrived:
            self._ended = True
            self._arrived.notify_all()

    def line(self, pattern: str, *, after: int = 0) -> re.Match[str]:
        """Wait for a line that has the pattern (not the first `after` lines); return the match."""
        found: re.Match[str] | None = None

        def looked() -> bool:
            nonlocal found
            matches = (re.search(pattern, line) for line in self.lines[after:])
            found = next(filter(None, matches), None)
            return found is not None or self._ended

        with self._arrived:
            self._arrived.wait_for(looked, DEADLINE)
        assert found is not None, f"no {pattern!r} in {self.lines}"
        return found

    def signal(self, number: int) -> None:
        """Send a signal to the process."""
        self._sent.add(number)
        self.process.send_signal(number)

    def code(self) -> int:
        """Wait for the end and return the exit code; all lines are there then."""
        code = self.process.wait(DEADLINE)
        self._reader.join(DEADLINE)
        return code

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        code = self.process.poll()
        self.process.kill()
        self.process.wait()
        self._reader.join(DEADLINE)
        assert self.process.stdout is not None
        self.process.stdout.close()
        if self.process.stdin is not None:
            with contextlib.suppress(BrokenPipeError):  # of what it did not read
                self.process.stdin.close()
        if code is not None and code < 0 and -code not in self._sent:
            raise AssertionError(
                f"ended by {signal.Signals(-code).name}, which nobody sent: {self.lines[-40:]}"
            )


def clean_environment() -> dict[str, str]:
    """Return this process's environment without what would configure us."""
    return {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("DISCO_", "DISCOAGENT_"))
    }


def agent(*flags: str) -> list[str]:
    """Return the command line of an agent."""
    return [sys.executable, "-m", "discoagent.agent", *flags]


def command_line(pid: int) -> str:
    """Return a process's command line; nothing if it has ended, or ends while it is read."""
    try:
        words = Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return ""
    return words.replace(b"\0", b" ").decode(errors="replace").strip()


def free_port() -> int:
    """Return a port that was free a moment ago."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])

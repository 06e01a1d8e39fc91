"""The `exec` check: a command that runs as the owner of the entry, without a shell.

It has its own session, a clean environment, and no input. When it ends or exceeds its time, or when
the agent ends (`process_reaper.py`), its whole process group is killed, so no processes accumulate.
Output after the first KiB is read slowly and dropped, so a command that prints too much blocks
itself, not the agent.
"""

import asyncio
import contextlib
import os
import pwd
import signal
import subprocess
import threading
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from discoagent.agent.health import scripts
from discoagent.agent.health.process_reaper import ProcessReaper
from discoagent.agent.health.state import OUTPUT_BYTES, UNKNOWN, CheckOutcome
from discoagent.agent.host import capabilities
from discoagent.agent.host.threads import Workers
from discoagent.model.check import CRITICAL, PASSING, WARNING
from discoagent.syscalls import pidfd_open

SEARCH_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
READ_BYTES = 64 * 1024
LAST_WAIT = 0.2  # seconds to wait for a killed command when the agent ends
FLOOD_PAUSE = 0.05  # seconds between two reads of excess output
NOBODY_S_GROUP = 65_534
NOT_FOUND = 127  # the exit code of `env` and of a shell without the program

Done = Callable[[CheckOutcome], None]


class User(NamedTuple):
    """The user for a command. None: the agent's own user."""

    uid: int | None
    gid: int | None
    groups: tuple[int, ...] | None
    environment: Mapping[str, str]


def may_run_as(uid: int, agent_uid: int) -> bool:
    """Return whether the agent can run and end commands as that user, without its capabilities."""
    if uid == agent_uid:
        return True
    switch = (capabilities.CAP_SETUID, capabilities.CAP_SETGID)
    if agent_uid == 0:
        return capabilities.have(*switch)
    return capabilities.have(*switch, capabilities.CAP_KILL) and capabilities.are_ours_alone()


class NoUserError(LookupError):
    """The owner of a check does not exist any more."""


class Users:
    """The users that run commands. The methods are called in threads."""

    def __init__(self, agent_uid: int) -> None:
        self._agent_uid = agent_uid
        self._names: dict[int, str] = {}

    def find(self, uid: int) -> User:
        """Return a user's groups and home directory; a uid without a name has no groups.

        Raises NoUserError if the name that a uid had before is gone, or belongs to another uid: the
        user was deleted, and the uid may have been given to another one.
        """
        environment = {"PATH": SEARCH_PATH, "LANG": "C.UTF-8", "HOME": "/", "SHELL": "/bin/sh"}
        gid = NOBODY_S_GROUP
        groups: tuple[int, ...] = ()
        name = None
        with contextlib.suppress(KeyError):
            known = pwd.getpwuid(uid)
            name = known.pw_name
            environment |= {"HOME": known.pw_dir, "USER": name, "LOGNAME": name}
            gid = known.pw_gid
            groups = tuple(os.getgrouplist(name, gid))
        if uid == self._agent_uid:
            return User(None, None, None, environment)
        before = self._names.setdefault(uid, name) if name is not None else self._names.get(uid)
        if before != name:
            raise NoUserError(f"not run: its owner, {before} (uid {uid}), does not exist any more")
        return User(uid, gid, groups, environment)


class Running:
    """One run of a command. `done` is called once, unless it is cancelled first."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        workers: Workers,
        command: Sequence[str],
        timeout: float,
        done: Done,
        *,
        uid: int,
        users: Users,
        environment: Mapping[str, str],
        guard: ProcessReaper,
    ) -> None:
        self._loop = loop
        self._guard = guard
        self._done = done
        self._command = command
        self._process: subprocess.Popen[bytes] | None = None
        self._pidfd = -1
        self._output = b""
        self._reading: asyncio.TimerHandle | None = None
        self._over = False
        self._starting = True
        self._spawned: subprocess.Popen[bytes] | None = None  # until the event loop has it
        self._began = threading.Event()
        self._timer = loop.call_later(timeout, self._give_up, timeout)
        start = workers.do(lambda: self._begun(users.find(uid), environment))
        start.add_done_callback(self._take_start)

    @property
    def lingers(self) -> bool:
        """True until the process has ended. Even if killed, it may wait for a disk or a server."""
        return self._starting or self._process is not None

    def cancel(self) -> None:
        """Kill the command; `done` is not called any more."""
        self._over = True
        self._timer.cancel()
        self._kill()

    def close(self) -> None:
        """Kill the command and wait briefly for its end, because the event loop is stopping."""
        self.cancel()
        if self._starting:
            self._began.wait(LAST_WAIT)
        if self._process is not None:
            self._reap(self._process)
            self._forget()
        elif self._spawned is not None:
            self._reap(self._spawned)

    def _begun(self, user: User, environment: Mapping[str, str]) -> "subprocess.Popen[bytes]":
        """Start the command in a thread, because a slow disk or file server may delay it."""
        self._guard.begin()
        try:
            process = self._spawn(user, environment)
        except OSError as error:
            scripts.explain(error, self._command[0], SEARCH_PATH, user.uid)
            raise
        self._guard.watch(process.pid)
        self._spawned = process
        self._began.set()
        return process

    def _spawn(self, user: User, environment: Mapping[str, str]) -> "subprocess.Popen[bytes]":
        return subprocess.Popen(
            self._command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            bufsize=0,
            cwd="/",
            env={**user.environment, **environment},
            user=user.uid,
            group=user.gid,
            extra_groups=user.groups,
            start_new_session=True,
        )

    def _take_start(self, start: "asyncio.Future[subprocess.Popen[bytes]]") -> None:
        self._starting, self._spawned = False, None
        try:
            process = start.result()
        except NoUserError as error:
            self._end(CheckOutcome(UNKNOWN, str(error)))
            return
        except scripts.ScriptError as error:
            what = f"cannot run {self._command[0]}: "
            self._end(CheckOutcome(CRITICAL, what + error.detail, what + error.reason))
            return
        except (OSError, ValueError, subprocess.SubprocessError) as error:
            self._end(CheckOutcome.of_error(error, f"cannot run {self._command[0]}: "))
            return
        try:
            self._pidfd = pidfd_open(process.pid)
        except OSError as error:  # no file descriptor is left to detect its end
            _kill_group(process)
            self._guard.forget(process.pid)
            process.wait()
            self._end(CheckOutcome.of_error(error, f"cannot watch {self._command[0]}: "))
            return
        self._process = process
        self._loop.add_reader(self._pidfd, self._ended)
        if self._over:  # the timeout came before the start
            self._kill()
        else:
            os.set_blocking(self._stdout, False)
            self._read_on()

    @property
    def _stdout(self) -> int:
        assert self._process is not None
        assert self._process.stdout is not None
        return self._process.stdout.fileno()

    def _read_on(self) -> None:
        self._reading = None
        self._loop.add_reader(self._stdout, self._read)

    def _read(self) -> None:
        data = b""
        with contextlib.suppress(BlockingIOError):
            data = os.read(self._stdout, READ_BYTES)
            if not data:
                self._loop.remove_reader(self._stdout)
                return
        self._output += data[: OUTPUT_BYTES - len(self._output)]
        if len(self._output) >= OUTPUT_BYTES:
            self._loop.remove_reader(self._stdout)
            self._reading = self._loop.call_later(FLOOD_PAUSE, self._read_on)

    def _kill(self) -> None:
        """Kill the command, if it has started; `_ended` is called when it is gone."""
        if self._process is not None:
            self._read_no_more()
            _kill_group(self._process)

    def _read_no_more(self) -> None:
        assert self._process is not None
        assert self._process.stdout is not None
        if self._reading is not None:
            self._reading.cancel()
        if not self._process.stdout.closed:
            self._loop.remove_reader(self._stdout)
            self._process.stdout.close()

    def _ended(self) -> None:
        """Process the end of the command, and read the rest of its output."""
        assert self._process is not None
        if not self._over:
            with contextlib.suppress(BlockingIOError):
                self._output += os.read(self._stdout, READ_BYTES)
                self._output = self._output[:OUTPUT_BYTES]
        self._read_no_more()
        _kill_group(self._process)  # its children; the group cannot be reused before the wait below
        self._guard.forget(self._process.pid)
        code = self._process.wait()
        self._forget()
        self._end(_verdict(code, self._said()))

    def _reap(self, process: "subprocess.Popen[bytes]") -> None:
        """Kill a process and wait briefly for its end."""
        _kill_group(process)
        self._guard.forget(process.pid)
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(LAST_WAIT)
        assert process.stdout is not None
        process.stdout.close()

    def _forget(self) -> None:
        self._loop.remove_reader(self._pidfd)
        os.close(self._pidfd)
        self._process = None

    def _give_up(self, timeout: float) -> None:
        brief = f"not completed within {timeout:g} s"
        self._end(CheckOutcome(CRITICAL, f"{brief} {self._said()}".rstrip(), brief))

    def _said(self) -> str:
        return self._output.decode(errors="replace").strip()

    def _end(self, outcome: CheckOutcome) -> None:
        if not self._over:
            self.cancel()
            self._done(outcome)


def _verdict(code: int, output: str) -> CheckOutcome:
    state = {0: PASSING, 1: WARNING}.get(code, CRITICAL)
    how = f"exit code {code}" if code >= 0 else f"ended by {_signal_name(-code)}"
    if code == NOT_FOUND and scripts.is_crlf_complaint(output):
        output += f" ({scripts.CRLF})"
    if state == CRITICAL and output:
        return CheckOutcome(state, f"{how}: {output}", how)
    return CheckOutcome(state, output or how, how)


def _kill_group(process: "subprocess.Popen[bytes]") -> None:
    with contextlib.suppress(ProcessLookupError, PermissionError):
        os.killpg(process.pid, signal.SIGKILL)


def _signal_name(number: int) -> str:
    try:
        return signal.Signals(number).name
    except ValueError:
        return f"signal {number}"

"""Starts agents and doors by fork, from a process that has loaded their modules.

Hundreds of agents start during the tests, and loading takes most of the time of each start.
Where figures are measured, agents start as on any host: `in_use` is False.
"""

import atexit
import contextlib
import gc
import importlib
import json
import os
import runpy
import select
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence

in_use = False
AGENT = "discoagent.agent"
LOADED = {  # by program
    AGENT: ("supervisor", "command"),
    "discoagent.doors.http": ("server",),
    "discoagent.doors.dns": ("server",),
    "discoagent.doors.xds": ("server",),
    "discoagent.doors.containers": ("server",),
}
REQUEST_MAX = 100_000  # bytes: arguments and environment

_one_by_one = threading.Lock()
_starters: dict[tuple[str, str | None], tuple[int, socket.socket]] = {}  # by program and tree


class Forked:
    """An agent that was started by fork, with the methods of `subprocess.Popen` that tests need."""

    def __init__(
        self,
        argv: Sequence[str],
        environ: Mapping[str, str],
        program: str = AGENT,
        beside: int | None = None,
        tree: str | None = None,
    ) -> None:
        """`argv`: the arguments of the agent; `environ`: its whole environment.

        A `program` that is not in LOADED is a module of the tests that alters an agent.
        `beside`: a process whose network, host name and mounts the agent gets.
        `tree`: the directory with the agent's code, such as that of the previous release.
        """
        errors, its_errors = os.pipe()
        self._ended, its_end = os.pipe()
        request = json.dumps([[program, *argv], dict(environ), beside]).encode()
        with _one_by_one:
            _, channel = _starter(program if program in LOADED else AGENT, tree)
            socket.send_fds(channel, [request], [its_errors, its_end])
            self.pid = int(channel.recv(20))
        os.close(its_errors)
        os.close(its_end)
        self.stdout = self.stderr = os.fdopen(errors, encoding="utf-8")
        self.stdin = None
        self.returncode: int | None = None

    def wait(self, timeout: float | None = None) -> int:
        """Wait for the end and return the exit code: -N after signal N."""
        if self.returncode is None:
            ended = select.poll()  # `select` takes no descriptor above 1023
            ended.register(self._ended, select.POLLIN)
            if not ended.poll(None if timeout is None else timeout * 1000):
                raise subprocess.TimeoutExpired("agent", timeout or 0)
            self.returncode = int(os.read(self._ended, 20))
            os.close(self._ended)
        return self.returncode

    def poll(self) -> int | None:
        """Return the exit code, or None while the agent runs."""
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.wait(0)
        return self.returncode

    def send_signal(self, number: int) -> None:
        """Send a signal, unless the agent has ended."""
        if self.poll() is None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def kill(self) -> None:
        """End the agent at once."""
        self.send_signal(signal.SIGKILL)


def starters() -> set[int]:
    """Return the pids of the processes that start programs for this one."""
    return {pid for pid, _ in _starters.values()}


def _starter(program: str, tree: str | None) -> tuple[int, socket.socket]:
    if (program, tree) not in _starters:
        mine, its = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        this = ["-P", __file__] if tree else ["-m", __name__]
        with its:
            process = subprocess.Popen(
                [sys.executable, *this, program, str(its.fileno())],
                env=os.environ | ({"PYTHONPATH": tree} if tree else {}),
                stdin=subprocess.DEVNULL,
                pass_fds=[its.fileno()],
            )
        _starters[program, tree] = process.pid, mine
        atexit.register(process.wait)
        atexit.register(mine.close)  # the last to be registered comes first
    return _starters[program, tree]


def _serve(channel: socket.socket) -> list[str]:
    """Fork for each request; return module and arguments in the child, and exit with the tests."""
    ends: dict[int, int] = {}  # by pid, where the exit code goes
    awake, wake = os.pipe()
    os.set_blocking(wake, False)
    signal.set_wakeup_fd(wake)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    while True:
        ready, _, _ = select.select([channel.fileno(), awake], [], [])
        if awake in ready:
            os.read(awake, 1_000)
            _report(ends)
        if channel.fileno() not in ready:
            continue
        request, files, _, _ = socket.recv_fds(channel, REQUEST_MAX, 2)
        if not request:
            for pid in ends:
                os.kill(pid, signal.SIGKILL)
            sys.exit()
        pid = os.fork()
        if pid == 0:
            signal.set_wakeup_fd(-1)
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            os.dup2(files[0], 1)
            os.dup2(files[0], 2)
            channel.detach()
            os.closerange(3, os.sysconf("SC_OPEN_MAX"))
            argv, environ, beside = json.loads(request)
            if beside is not None:
                _enter_namespaces(beside)
            os.environ.clear()
            os.environ.update(environ)
            return list(argv)
        os.close(files[0])
        ends[pid] = files[1]
        channel.send(str(pid).encode())


def _enter_namespaces(pid: int) -> None:
    import ctypes

    directory = os.getcwd()
    for kind in ("net", "uts", "mnt"):
        with open(f"/proc/{pid}/ns/{kind}", "rb") as namespace:
            if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), 0):
                raise OSError(ctypes.get_errno(), f"cannot enter {namespace.name}")
    os.chdir(directory)


def _report(ends: dict[int, int]) -> None:
    """Wait for the agents that have ended, and pass their exit codes on."""
    while ends:
        pid, status = os.waitpid(-1, os.WNOHANG)
        if not pid:
            return
        end = ends.pop(pid)
        with contextlib.suppress(BrokenPipeError):
            os.write(end, str(os.waitstatus_to_exitcode(status)).encode())
        os.close(end)


if __name__ == "__main__":
    package = sys.argv[1]
    for module in LOADED[package]:
        importlib.import_module(f"{package}.{module}")
    gc.freeze()  # or the first collection in each child would copy all of its memory
    sys.argv[:] = _serve(socket.socket(fileno=int(sys.argv[2])))
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)

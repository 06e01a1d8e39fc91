"""The wait for signals, in a process that is stopped and continued, as by Ctrl-Z and `fg`."""

import signal
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.cli.ctl import ANSWER_SECONDS, line, started
from tests.client.stub import Stub, friendly
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

WAIT_SECONDS = 0.1
# Prints each signal. Its arguments are the timeout of each wait, and whether descriptors are left.
READS = """
import resource, signal, sys
from discoagent.cli.child import Signals
with Signals({signal.SIGTERM, signal.SIGUSR1, signal.SIGRTMAX}) as signals:
    if sys.argv[2] == "False":
        resource.setrlimit(resource.RLIMIT_NOFILE, (0, 0))
    print("up", flush=True)
    while True:
        if info := signals.next(float(sys.argv[1])):
            print(info.si_signo, flush=True)
"""
# Prints each SIGTERM, and ends at SIGRTMIN, which the kernel delivers after any pending SIGTERM.
COUNTS = """
import signal
wanted = {signal.SIGTERM, signal.SIGRTMIN}
signal.pthread_sigmask(signal.SIG_BLOCK, wanted)
print("up", flush=True)
while signal.sigwait(wanted) == signal.SIGTERM:
    print("stop", flush=True)
"""

with_and_without_descriptors = pytest.mark.parametrize(
    "has_descriptors", [True, False], ids=["descriptors", "no descriptor"]
)


@contextmanager
def reading(timeout, has_descriptors):
    argv = [sys.executable, "-c", READS, str(timeout), str(has_descriptors)]
    with subprocess.Popen(argv, stdout=subprocess.PIPE, text=True) as reader:
        try:
            assert line(reader) == "up"
            yield reader
        finally:
            reader.kill()


def wait_for_state(process, state):
    wait_until(lambda: f"({state})" in Path(f"/proc/{process.pid}/status").read_text())


@contextmanager
def paused_beyond(process, timeout):
    """Stop a process within its wait, and continue it when the timeout of that is over."""
    wait_for_state(process, "sleeping")
    process.send_signal(signal.SIGSTOP)
    wait_for_state(process, "stopped")
    yield
    time.sleep(timeout)
    process.send_signal(signal.SIGCONT)


@pytest.mark.quick
@with_and_without_descriptors
def test_a_pause_beyond_the_timeout_neither_invents_nor_loses_a_signal(has_descriptors):
    with reading(WAIT_SECONDS, has_descriptors) as reader:
        reader.send_signal(signal.SIGTERM)  # stale memory may then hold a wanted signal
        assert int(line(reader)) == signal.SIGTERM

        with paused_beyond(reader, WAIT_SECONDS):
            reader.send_signal(signal.SIGUSR1)

        assert int(line(reader)) == signal.SIGUSR1


@with_and_without_descriptors
def test_a_signal_ends_a_long_wait(has_descriptors):
    """The timeout exceeds the limit of poll(2), and the signals span the words of a mask."""
    with reading(100_000 * DEADLINE, has_descriptors) as reader:
        for number in (signal.SIGUSR1, signal.SIGRTMAX):
            wait_for_state(reader, "sleeping")
            reader.send_signal(number)
            assert int(line(reader)) == number


def test_a_paused_drain_stops_its_command_once(stub_socket):
    def draining(operation, number, arguments):
        if operation == "drain":
            return [(number, 0, {"rows": []})]
        return friendly(operation, number, arguments)

    seconds = 0.5
    with (
        Stub(stub_socket, draining) as stub,
        started("run", "web", "--drain", f"{seconds}s", "--", sys.executable, "-c", COUNTS) as run,
    ):
        assert line(run) == "up"
        stub.wait_for("hello", 2)  # the second is of the keeper, which follows the registration
        run.send_signal(signal.SIGTERM)
        stub.wait_for("drain")
        with paused_beyond(run, seconds):
            pass
        assert line(run) == "stop"
        run.send_signal(signal.SIGRTMIN)

        assert line(run) == ""
        assert run.wait(ANSWER_SECONDS) == 0

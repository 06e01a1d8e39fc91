"""Calls with a limited wait. `tests/lab/test_sick_disks.py` has real disks."""

import asyncio
import os
import signal
import sys
import threading
import time
from contextlib import closing
from pathlib import Path

import pytest

from discoagent.system import stall_guard
from discoagent.system.stall_guard import StallError, StallGuard
from tests.processes import Running
from tests.waiting import DEADLINE, PATIENCE, wait_until

PAUSED = """
import asyncio, os, signal, sys, threading, time
from discoagent.system.stall_guard import StallError, StallGuard

def work():
    time.sleep(0.01)
    os.kill(os.getpid(), signal.SIGSTOP)
    for _ in range(2):  # the first may begin before the pause, and end with it
        time.sleep(0.01)
    return "in time"

guard, ended = StallGuard(float(sys.argv[2])), threading.Event()
try:
    print(guard.call(work) if sys.argv[1] == "call" else asyncio.run(guard.run(work)))
except StallError:
    print("stalled")
    guard.later(ended.set)
    ended.wait()  # the pause may be yet to come
"""


def waited(guard, how, work):
    return guard.call(work) if how == "call" else asyncio.run(guard.run(work))


@pytest.mark.parametrize("how", ["call", "run"])
def test_the_result_or_the_exception_is_passed_on(how):
    with closing(StallGuard(DEADLINE)) as guard:
        assert waited(guard, how, threading.get_ident) != threading.get_ident()
        with pytest.raises(FileNotFoundError):
            waited(guard, how, lambda: os.stat("/no/such/file"))


@pytest.mark.parametrize("how", ["call", "run"])
def test_behind_a_stall_calls_are_refused_and_few_may_wait(how, monkeypatch):
    monkeypatch.setattr(stall_guard, "QUEUED_MAX", 2)
    disk, ran = threading.Event(), []
    with closing(StallGuard(0.01)) as guard:
        with pytest.raises(StallError, match=r"no answer for 0\.01 s"):
            waited(guard, how, lambda: disk.wait(DEADLINE))
        wait_until(lambda: guard.stalled_for)
        with pytest.raises(StallError):
            waited(guard, how, lambda: ran.append("refused"))
        taken = [guard.later(lambda it=it: ran.append(it)) for it in range(3)]
        disk.set()
        wait_until(lambda: len(ran) >= 2 and not guard.stalled_for)

    assert (taken, ran) == ([True, True, False], [0, 1])


@pytest.mark.parametrize("how", ["call", "run"])
def test_a_pause_of_the_process_is_no_stall(how):
    """Or a throttled agent on a healthy disk would acknowledge changes that it has not stored."""

    def lines_after_a_pause(limit):
        with Running([sys.executable, "-c", PAUSED, how, str(limit)]) as program:
            stat = Path(f"/proc/{program.process.pid}/stat")
            wait_until(lambda: ") T " in stat.read_text())
            time.sleep(1.1 * limit)
            program.signal(signal.SIGCONT)

            assert program.code() == 0
            return program.lines

    for limit in PATIENCE:
        if (lines := lines_after_a_pause(limit)) != ["stalled"]:
            break

    assert lines == ["in time"]

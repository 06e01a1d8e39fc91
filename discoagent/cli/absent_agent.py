"""`--wait-for-agent`: commands of systemd units outlast an agent that does not run yet.

Such a command must not fail and leave the retry to systemd, because each start of its unit would
start the failed agent again.
"""

import os
import sys
import time
from collections.abc import Callable
from contextlib import suppress

from discoagent.errors import AgentUnavailable, DiscoError, NoInstance, TimeoutExpired
from discoagent.system.proc import start_of

ABSENT = (AgentUnavailable, TimeoutExpired)
RETRY_SECONDS = 0.25


def wait_for[T](ask: Callable[[], T], report: Callable[[str], None]) -> T:
    """Ask the agent until it answers, and return the answer; report once that it does not."""
    try:
        return ask()
    except ABSENT as error:
        report(f"waiting for the agent: {error.message}")
    return _retry(ask)


def go_on_in_background(
    ask: Callable[[], object], error: DiscoError, pid: int, report: Callable[[str], None]
) -> None:
    """Fork, and let the child ask until the agent answers or the process `pid` has ended.

    The parent returns at once, and the child when it is done. Only stderr stays open in the child.
    Raises NoInstance if the process does not run.
    """
    started = start_of(pid)
    if started is None:
        raise NoInstance(f"process {pid} is not running")
    report(f"waiting for the agent in the background: {error.message}")
    sys.stderr.flush()
    if os.fork():
        return
    os.setsid()
    with open(os.devnull, "r+b") as nothing:
        os.dup2(nothing.fileno(), sys.stdin.fileno())
        os.dup2(nothing.fileno(), sys.stdout.fileno())
    _retry(lambda: ask() if start_of(pid) == started else None)


def _retry[T](ask: Callable[[], T]) -> T:
    while True:
        time.sleep(RETRY_SECONDS)
        with suppress(*ABSENT):
            return ask()

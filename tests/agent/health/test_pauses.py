"""Checks through pauses of the agent.

A pause is a jump of the loop's clock. Timeouts and intervals are minutes long, so that only a jump
can end them, however busy the machine is.
"""

import asyncio
import os
import threading

import pytest

from discoagent.agent.health import spawning
from discoagent.agent.health.checker import Checker
from discoagent.agent.health.schedule import Hurry
from discoagent.model.check import PASSING, Check, held
from discoagent.model.instance import Body, Lifetime
from tests.waiting import DEADLINE, until

KEY = ("service", "web", "x")
TIMEOUT, INTERVAL = 300, 600


class Hanging:
    """A passing check, as after a restart, whose command now hangs in each run."""

    def __init__(self, directory):
        self._loop = asyncio.get_running_loop()
        self._runs = directory / "runs"
        self._runs.touch()
        self.changes = []
        self.checker = Checker(
            self._loop,
            self.changes.append,
            uid=os.geteuid(),
            environment={},
            barred=lambda *_: None,
            rng=lambda: 0.0,  # the earliest time that the schedule may choose
        )
        command = ["sh", "-c", f"echo >> {self._runs}; exec sleep 600"]
        check = held(Check.exec(command, INTERVAL, TIMEOUT, fall=1), PASSING)
        body = Body("127.0.0.1", None, (), {}, PASSING, Lifetime("static"), 0, 0, (0, 0), (check,))
        self.checker.bind(KEY, os.geteuid(), body, Hurry.NOW)

    def pass_time(self, seconds):
        time = self._loop.time
        self._loop.time = lambda: time() + seconds

    async def run_begins(self, number):
        await until(lambda: self._runs.stat().st_size == number)

    async def outcome(self):
        """Wait for a new outcome, and for the end of the command; return the output."""
        (one,) = self.checker._entries[KEY].checks
        before = one.health.at
        await until(lambda: one.health.at != before and not one.running.lingers)
        return one.health.output


@pytest.fixture
def tell(tmp_path):
    async def run(story):
        hanging = Hanging(tmp_path)
        try:
            await story(hanging)
        finally:
            hanging.checker.close()

    return lambda story: asyncio.run(run(story))


def test_a_thread_that_returns_late_is_not_taken_for_a_slow_disk(tell, monkeypatch):
    start, returns = spawning.start, threading.Event()

    def start_and_wait(*arguments, **options):
        process = start(*arguments, **options)
        returns.wait(DEADLINE)
        return process

    async def story(check):
        await check.run_begins(1)
        (one,) = check.checker._entries[KEY].checks
        before = one.health.at
        check.pass_time(TIMEOUT + 1)
        await until(lambda: one.health.at != before)
        returns.set()
        await until(lambda: not one.running.lingers)
        assert not one.running.was_not_loaded

    monkeypatch.setattr(spawning, "start", start_and_wait)
    tell(story)


def test_a_pause_of_the_agent_is_no_failure_of_a_check(tell):
    """The timeout passes during the pause. The second time in a row, it counts."""

    async def story(check):
        await check.run_begins(1)
        check.pass_time(TIMEOUT + 1)
        assert await check.outcome() == "the agent was paused during this check"
        assert check.changes == []

        check.pass_time(INTERVAL)
        await check.run_begins(2)
        check.pass_time(TIMEOUT + 1)
        assert await check.outcome() == f"not completed within {TIMEOUT} s"
        assert check.changes == [KEY]

    tell(story)

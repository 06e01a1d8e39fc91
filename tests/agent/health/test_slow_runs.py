"""A command whose timeout is as long as its interval, so that a run follows a kill at once."""

import asyncio
import os
from contextlib import closing

import pytest

from discoagent.agent.health import checker as checker_module
from discoagent.agent.health.checker import Checker
from discoagent.agent.health.exec_check import Running
from discoagent.agent.health.schedule import Hurry
from discoagent.model.check import CRITICAL, PASSING, Check, held
from discoagent.model.instance import Body, Lifetime
from tests.waiting import DEADLINE, until

KEY = ("service", "web", "x")
SECONDS = 600  # only a jump of the clock ends a run


async def first_outcomes(directory, script):
    """Return the states and reasons after the first two runs. The first one hangs."""
    loop, runs, outcomes = asyncio.get_running_loop(), directory / "runs", []
    runs.touch()
    command = ["sh", "-c", f"echo >> {runs}; {script.format(runs=runs)}"]
    check = held(Check.exec(command, SECONDS, SECONDS), PASSING)
    body = Body("127.0.0.1", None, (), {}, PASSING, Lifetime("static"), 0, 0, (0, 0), (check,))
    options = {"environment": {}, "barred": lambda *_: None, "rng": lambda: 0.0}
    with closing(Checker(loop, id, uid=os.geteuid(), **options)) as checker:
        record, time = checker._record, loop.time

        def note(one, outcome, took):
            changed = record(one, outcome, took)
            outcomes.append((one.health.state, outcome.reason))
            return changed

        checker._record = note
        checker.bind(KEY, os.geteuid(), body, Hurry.NOW)
        for number in (1, 2):
            await until(lambda n=number: runs.stat().st_size >= n or len(outcomes) >= 2)
            if number == 1 or "test" not in script:
                loop.time = lambda n=number: time() + n * SECONDS
        await until(lambda: len(outcomes) >= 2)
    return outcomes[:2]


@pytest.fixture(autouse=True)
def no_pause(monkeypatch):
    """A busy machine must not make a run seem paused, or its predecessor seem stuck."""
    monkeypatch.setattr(checker_module, "LATE", SECONDS)


HUNG = f"not completed within {SECONDS} s"


@pytest.mark.parametrize(
    ("script", "second"),
    [
        ("test $(wc -l < {runs}) != 1 || exec sleep 900", (PASSING, "")),
        ("exec sleep 900", (CRITICAL, HUNG)),
    ],
    ids=["once", "always"],
)
def test_each_slow_run_is_one_failure(tmp_path, monkeypatch, script, second):
    monkeypatch.setattr(checker_module, "REAP_SECONDS", DEADLINE, raising=False)

    first, (state, reason) = asyncio.run(first_outcomes(tmp_path, script))

    assert first == (PASSING, HUNG)
    assert (state, reason if state == CRITICAL else "") == second


def test_a_command_that_outlives_its_kill_fails_the_next_run(tmp_path, monkeypatch):
    async def run():
        with monkeypatch.context() as patch:
            patch.setattr(Running, "lingers", property(lambda _: True))
            return await first_outcomes(tmp_path, "test -z a || exec sleep 900")

    assert asyncio.run(run())[1] == (CRITICAL, "the last run was killed but has not ended yet")

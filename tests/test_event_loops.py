"""The asyncio client and its adapters work with eager tasks, and with uvloop."""

import asyncio
import subprocess
import sys

import pytest

from tests.event_loops import LOOPS, loop_factory
from tests.house.project import ROOT

PATTERNS = (
    "client",
    "phoenix",
    *(f"adapters/test_{it}*.py" for it in ("phoenix", "layer", "socketio")),
)


async def test_the_chosen_loop_is_used(pytestconfig):
    async def nothing():
        pass

    task = asyncio.create_task(nothing())
    used = {"eager": task.done(), "uvloop": "uvloop" in type(task.get_loop()).__module__}

    assert used == {it: it == pytestconfig.getoption("--event-loop") for it in LOOPS}


@pytest.mark.soak
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("kind", LOOPS)
def test_the_behavioural_tests_pass(kind):
    loop_factory(kind)
    paths = [path for it in PATTERNS for path in sorted(ROOT.glob(f"tests/{it}"))]
    command = [sys.executable, "-m", "pytest", "-q", f"--event-loop={kind}", __file__, *paths]

    assert subprocess.run(command, cwd=ROOT, check=False).returncode == 0

"""Hypothesis profiles, the number of workers, and a check for processes that a test leaves."""

import compileall
import contextlib
import gc
import os
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from tests.agent import preloaded
from tests.processes import command_line

# Shared machines pause: no example is judged by the time that it takes.
settings.register_profile(
    "dev", max_examples=50, deadline=None, suppress_health_check=[HealthCheck.too_slow]
)
settings.register_profile("ci", settings.get_profile("dev"), derandomize=True)
settings.register_profile("soak", settings.get_profile("dev"), max_examples=10_000, print_blob=True)
WORKERS_MAX = 6  # processes that share the tests
LAB_WORKERS_MAX = 4

# Hundreds of processes start during the tests: none should compile a module again.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

# A shell has what it runs in the background ignore SIGINT, and so would all that the tests start.
signal.signal(signal.SIGINT, signal.default_int_handler)

gc.set_threshold(20_000, 10, 100)

_DEFAULT_PROFILE = "ci" if os.environ.get("CI") else "dev"
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", _DEFAULT_PROFILE))


def pytest_sessionstart(session: pytest.Session) -> None:
    """Compile the package as an installer does, so that many processes need not do it; and let
    agents start by fork, unless figures are measured.
    """
    preloaded.in_use = not _measures(session.config)
    if not hasattr(session.config, "workerinput"):  # once, and not by each worker
        compileall.compile_dir(Path(__file__).parents[1] / "discoagent", quiet=2)


def pytest_collection_finish() -> None:
    """Spare the garbage collector the thousands of collected tests."""
    gc.freeze()


def pytest_xdist_auto_num_workers(config: pytest.Config) -> int:
    """Return the number of processes that share the tests (`-n auto`): none where figures are
    measured.

    Else three for each core, because a test waits for real processes two thirds of its time; in the
    lab one more than cores, where a host waits longer, but then needs all of a core.
    """
    cores = os.cpu_count() or 1
    if _measures(config) or any("::" in it for it in config.args):
        return 0
    lab = "lab" in str(config.option.markexpr).replace("not lab", "")
    return min(cores + 1, LAB_WORKERS_MAX) if lab else min(3 * cores, WORKERS_MAX)


def _measures(config: pytest.Config) -> bool:
    return "soak" in str(config.option.markexpr).replace("not soak", "")


def _children() -> set[int]:
    """Return the pids of this process's children, zombies and agents started by fork included."""
    pids: set[int] = set()
    starters = preloaded.starters()
    for parent in ("self", *starters):
        for listed in Path(f"/proc/{parent}/task").glob("*/children"):
            with contextlib.suppress(FileNotFoundError):  # a thread that ended since
                pids.update(map(int, listed.read_text().split()))
    return pids - starters


@pytest.fixture(autouse=True)
def no_child_is_left() -> Iterator[None]:
    """Fail a test that leaves a child process behind, and end that process."""
    before = _children()
    yield
    left = {pid: command_line(pid) or "ended, not waited for" for pid in _children() - before}
    for pid in left:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)

    assert left == {}

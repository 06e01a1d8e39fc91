"""No `async def` test passes unless it has run to its end, under the settings of this project."""

import sys
from xml.etree import ElementTree as ET

import pytest

from tests.house.project import ROOT
from tests.processes import Running

pytestmark = pytest.mark.thorough

TESTS = """
import asyncio, contextlib, pytest
from hypothesis import given, strategies
from tests import waiting

@pytest.fixture
def hurry(monkeypatch):
    monkeypatch.setattr(waiting, "DEADLINE", 0.01)

async def test_passes(tmp_path):
    answers = [7, 0]
    assert await waiting.until(lambda: asyncio.sleep(0, answers.pop())) == 7

@pytest.mark.timeout(60)
async def test_takes_its_own_time(hurry):
    await asyncio.sleep(0.05)

async def test_fails():
    await asyncio.sleep(0)
    assert 1 == 2

async def test_hangs(hurry):
    await asyncio.Event().wait()

async def test_hides_that_it_hangs(hurry):
    with contextlib.suppress(asyncio.CancelledError):
        await asyncio.Event().wait()

def test_polls_in_vain(hurry):
    asyncio.run(waiting.until(lambda: False))

def test_does_not_await():
    test_fails()

@given(strategies.none())
async def test_has_examples(example):
    pass
"""
FAILURES = {
    "test_fails": "assert 1 == 2",
    "test_hangs": "await asyncio.Event().wait()",
    "test_hides_that_it_hangs": "its cancellation was suppressed",
    "test_polls_in_vain": "TimeoutError",
    "test_does_not_await": "was never awaited",
    "test_has_examples": "Hypothesis",
}


@pytest.mark.release_only
def test_a_coroutine_that_fails_hangs_or_never_runs_fails_the_run(tmp_path):
    file, report = tmp_path / "test_it.py", tmp_path / "report.xml"
    file.write_text(TESTS)
    argv = [sys.executable, "-m", "pytest", "-c", str(ROOT / "pyproject.toml"), "-n0", str(file)]
    argv += ["-p", "tests.conftest", "-p", "no:cacheprovider", "--tb=short", "--no-summary"]
    argv += [f"--confcutdir={tmp_path}", f"--basetemp={tmp_path / 'tmp'}", f"--junitxml={report}"]

    with Running(argv, {"PYTEST_ADDOPTS": ""}) as run:
        assert run.code() == 1

    texts = {it.get("name"): "".join(it.itertext()) for it in ET.parse(report).iter("testcase")}
    assert [it for it in texts if not texts[it]] == ["test_passes", "test_takes_its_own_time"]
    for name, expected in FAILURES.items():
        assert expected in texts[name]

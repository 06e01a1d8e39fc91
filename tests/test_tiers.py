"""The quick run and the thorough one share the tests between them."""

import os
import re
import subprocess
import sys

import pytest

from tests.house.project import ROOT

pytestmark = pytest.mark.thorough

# One slow file with a quick test, one without, and a cheap one.
FILES = (
    "tests/cli/commands/dev/test_dev.py",
    "tests/sim/test_guard.py",
    "tests/model/test_duration.py",
)


def collected(*words):
    only = f"testpaths={' '.join(sorted({it.rpartition('/')[0] for it in FILES}))}"
    argv = [sys.executable, "-m", "pytest", "-q", "-n0", "--collect-only", "-o", only, *words]
    names = " ".join(it.rpartition("/")[2] for it in FILES)
    argv += ["-p", "no:cacheprovider", "-o", f"python_files={names}"]
    environ = {**os.environ, "PYTEST_ADDOPTS": ""}
    printed = subprocess.check_output(argv, cwd=ROOT, env=environ, text=True)
    return {line for line in printed.splitlines() if line.startswith(FILES) and "::" in line}


@pytest.mark.release_only
def test_each_test_is_in_one_tier_and_a_named_file_runs_whole():
    quick, thorough = collected(), collected("-m", "thorough")

    assert quick.isdisjoint(thorough)
    assert quick | thorough == collected(*FILES)
    assert {it.partition("::")[0] for it in quick} == {FILES[0], FILES[2]}
    assert {it.partition("::")[0] for it in thorough} == {FILES[0], FILES[1]}


def run_file(tmp_path, text, *words):
    (tmp_path / "test_it.py").write_text(text)
    argv = [sys.executable, "-m", "pytest", "-p", "tests.tiers", "-p", "no:cacheprovider", tmp_path]
    environ = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": ""}
    return subprocess.run(
        [*argv, *words], cwd=ROOT, env=environ, capture_output=True, text=True, check=False
    )


def test_a_mark_that_its_file_does_not_name_stops_the_collection(tmp_path):
    ran = run_file(tmp_path, "from pytest import mark as m\n@m.thorough\ndef test_it(): ...")

    assert ran.returncode == pytest.ExitCode.USAGE_ERROR
    assert "test_it.py::test_it: write `mark.thorough` in its file" in ran.stderr


MARKED = """
import pytest
@pytest.mark.release_only
def test_dear(): ...
@pytest.mark.release_only("2")
@pytest.mark.parametrize("size", [1, 2])
def test_sizes(size): ...
"""


@pytest.mark.parametrize(
    ("words", "expected"),
    [((), ["dear", "sizes[1]", "sizes[2]"]), (["--landing"], ["sizes[1]"])],
    ids=["release", "landing"],
)
def test_only_the_landing_run_leaves_out_dear_tests(tmp_path, words, expected):
    ran = run_file(tmp_path, MARKED, "--collect-only", "-q", *words)

    assert re.findall(r"::test_(\S+)", ran.stdout) == expected

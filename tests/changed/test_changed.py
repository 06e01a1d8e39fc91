"""`pytest --changed`: which files differ, which tests they get, and how the table is made."""

import ast
import shutil
import subprocess
from pathlib import Path

import pytest

from discoagent.model import duration
from tests.changed import record, tracer
from tests.changed.functions import functions
from tests.changed.plugin import QUICK, TABLE, WHOLE, changed_files, read_table, selection
from tests.changed.recorder import Trace

TREE = {
    TABLE: """\
tests/a/test_quick.py
tests/a/test_slow.py::test_one
tests/a/test_slow.py::test_gone(
tests/a/test_gone.py
tests/a/test_slow.py::test_on
discoagent/a/known.py 0 1 2 99

a damaged line
 first 0
 Some.method 1
discoagent/a/stale.py 3 4
""",
    "tests/a/test_quick.py": "",
    "tests/a/test_slow.py": "pytestmark = pytest.mark.thorough\ndef test_one(): ...",
    "tests/examples/test_it.py": "",
    "tests/house/test_it.py": "",
    "tests/agent/test_systemd_units.py": "",
}
OF_THE_FOLDER = {"a/test_quick.py": {QUICK}}


@pytest.fixture
def root(tmp_path):
    for name, text in TREE.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    return tmp_path


@pytest.mark.parametrize(
    ("file", "expected"),
    [
        ("discoagent/a/known.py", {"a/test_quick.py": {WHOLE}, "a/test_slow.py": {"test_one"}}),
        ("discoagent/a/slow.py", {**OF_THE_FOLDER, "a/test_slow.py": {WHOLE}}),
        ("discoagent/a/stale.py", OF_THE_FOLDER),
        ("discoagent/a/new/page.js", OF_THE_FOLDER),
        ("tests/a/helper.py", OF_THE_FOLDER),
        ("tests/a/test_slow.py", {"a/test_slow.py": {WHOLE}}),
        ("tests/a/test_deleted.py", {}),
        ("examples/web.py", {"examples/test_it.py": {QUICK}}),
        ("systemd/discoagent.service", {"agent/test_systemd_units.py": {WHOLE}}),
        ("pyproject.toml", {"house/test_it.py": {QUICK}}),
    ],
)
def test_the_tests_of_a_file(root, file, expected):
    assert selection(root, [file]) == {root / "tests" / it: expected[it] for it in expected}


def test_without_a_table_a_source_file_gets_its_folder(root):
    (root / TABLE).unlink()

    assert selection(root, ["discoagent/a/known.py"]) == {root / "tests/a/test_quick.py": {QUICK}}


@pytest.fixture
def git(root, monkeypatch):
    def run(*words):
        if not shutil.which("git"):
            pytest.skip("missing: git")
        identity = ["-c", "user.name=test", "-c", "user.email=test@example.test"]
        subprocess.run(["git", *identity, *words], cwd=root, check=True, capture_output=True)

    monkeypatch.setenv("GIT_CEILING_DIRECTORIES", str(root.parent))
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", "/dev/null")
    return run


SOURCE = """
import os
LIMIT = 1
def first(): return "a"
def unrecorded(): return "b"
class Some:
    def method(self):
        def nested(): return "c"
"""
OF_FIRST, OF_METHOD = {"test_quick.py": {WHOLE}}, {"test_slow.py": {"test_one"}}


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("edits", "expected"),
    [
        ({'"a"': "0", "os": "sys"}, OF_FIRST),
        ({'"c"': "0"}, OF_METHOD),
        ({'"a"': "0", "1": "2"}, OF_FIRST | OF_METHOD),
        ({'"a"': "0", '"b"': "0"}, OF_FIRST | OF_METHOD),
        ({'"a"': "("}, OF_FIRST | OF_METHOD),
    ],
    ids=["function", "method", "constant", "unrecorded", "broken"],
)
def test_an_edit_of_only_recorded_functions_gets_their_tests(root, git, edits, expected):
    (path := root / "discoagent/a/known.py").parent.mkdir(parents=True)
    path.write_text(SOURCE)
    for words in (["init"], ["add", "."], ["commit", "-m", "first"]):
        git(*words)

    for old, new in edits.items():
        path.write_text(path.read_text().replace(old, new))

    found = selection(root, ["discoagent/a/known.py"])
    assert {it.name: names for it, names in found.items()} == expected


@pytest.mark.thorough
def test_the_files_that_differ(root, git):
    with pytest.raises(pytest.UsageError, match=r"--changed needs (a )?git"):
        changed_files(root)
    (root / ".gitignore").write_text("ignored")
    for words in (["init"], ["add", "."], ["commit", "-m", "first"]):
        git(*words)
    assert changed_files(root) == []

    git("mv", "tests/a/test_quick.py", "tests/a/test_moved.py")
    for name in ("tests/a/test_slow.py", "né w.py", "ignored"):
        (root / name).write_text("changed")

    assert {Path(it).stem for it in changed_files(root)} == {
        *("test_quick", "test_moved", "test_slow", "né w")
    }


def test_the_choice_prefers_cheap_tests_and_keeps_its_budget():
    tests = {
        "tests/test_cheap.py::test_a": Trace(0.01, 0.0, {1, 2}),
        "tests/test_cheap.py::test_b": Trace(0.01, 0.0, {9}),
        "tests/test_dear.py::test_rest": Trace(1.0, 0.0, {3}),
        "tests/test_dear.py::test_all": Trace(2 * record.BUDGET_SECONDS, 0.0, {1, 2, 3, 4}),
        "tests/test_other.py::test_it": Trace(0.01, 0.0, {9}),
    }

    def chosen(*lines):
        return record.choose(Path("discoagent/it.py"), set(lines), record.candidates(tests))

    assert chosen(1, 2, 3, 4) == ["tests/test_cheap.py", "tests/test_dear.py::test_rest"]
    assert chosen(4) == ["tests/test_dear.py::test_all"]
    assert chosen(5) == []


def test_the_choice_exceeds_its_budget_only_for_lines_with_few_tests():
    tests = {f"tests/test_{it}.py": Trace(record.BUDGET_SECONDS, 0.0, {1}) for it in "abcdef"}

    assert len(record.choose(Path("discoagent/it.py"), {1}, tests, 100)) == record.REPEATS


@pytest.mark.parametrize("about", ["tests/a/test_x.py::test_y", "tests/b/test_x.py::test_lease"])
def test_the_choice_prefers_a_test_that_is_about_the_file(about):
    seconds = 0.6 * record.BUDGET_SECONDS  # so only one fits
    tests = {
        about: Trace(seconds, 0.0, {1}),
        "tests/c/test_x.py::test_y": Trace(seconds, 0.0, {1, 2}),
    }

    assert record.choose(Path("discoagent/a/leases.py"), {1, 2}, tests) == [about]


def test_each_function_gets_the_tests_that_execute_it(root):
    path = Path(duration.__file__)
    inside = functions(ast.parse(path.read_bytes()))["parse"][0].end_lineno
    tests = {"tests/test_a.py": Trace(0.1, 0.0, {inside}), "tests/test_b.py": Trace(0.1, 0.0, {1})}

    (root / TABLE).write_text(record.table(tests, {path: range(1_000)}))

    rows = {"": ["tests/test_a.py", "tests/test_b.py"], "parse": ["tests/test_a.py"]}
    assert read_table(root) == {"discoagent/model/duration.py": rows}


KILLED = """
import subprocess, sys
from discoagent.model.duration import parse

def test_here(): parse("1s")
def test_again(): parse("1s")
def test_nothing(): pass
def test_failing(): parse("nonsense")
def test_killed_child():
    code = "import os, discoagent.model.duration as it; it.parse('1s'); os.kill(os.getpid(), 9)"
    subprocess.run([sys.executable, "-c", code])
"""


@pytest.mark.thorough
def test_the_record_has_the_lines_of_each_test_and_of_its_children(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTEST_ADDOPTS", "")
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.delenv(tracer.VARIABLE, raising=False)  # this test may itself be recorded
    (tmp_path / "test_it.py").write_text(KILLED)

    tests, _ = record.record([Path(duration.__file__)], tmp_path, tmp_path / "test_it.py")

    lines = {name.partition("::")[2]: it.lines for name, it in tests.items()}
    assert lines.pop("test_nothing") == set()
    assert lines == dict.fromkeys(
        ("test_here", "test_again", "test_killed_child"), lines["test_here"]
    )
    assert lines["test_here"]

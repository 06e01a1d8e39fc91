"""Rules that ruff does not have: one test for each, which lists the offending places."""

import ast
import re
import tomllib
from collections import defaultdict
from pathlib import Path

from tests.house.project import PACKAGE, ROOT, nodes, python_files, shown

LINES_MAX = 600
FILES_MAX = 200
ALL_PYTHON = python_files("discoagent", "tests", "examples")
FUNCTION = re.compile(r"`([\w/]+\.py):(\w+)`")  # as documents refer to one
# The brackets hide this line from the rule.
UNFINISHED = re.compile(r"\b(?:TO[D]O|FIX[M]E|XX[X]|HA[C]K)\b|pragma: no[ ]cover|unittest[.]mock")


def test_a_file_can_be_read_in_one_sitting() -> None:
    """A file that is longer than the hard limit has more than one subject."""
    assert [shown(path) for path in ALL_PYTHON if _text(path).count("\n") > LINES_MAX] == []


def test_the_package_has_few_files() -> None:
    """A small part with a single user belongs into the file of that user."""
    assert len(python_files("discoagent")) <= FILES_MAX


def test_nothing_is_unfinished_or_excused() -> None:
    """Notes to self are forgotten, hidden lines untested, and mocks agree with any mistake."""
    assert [shown(path) for path in ALL_PYTHON if UNFINISHED.search(_text(path))] == []


def test_tests_wait_for_events() -> None:
    """A sleep is too long on a quick machine, and too short on a busy one."""
    slept = [
        f"{shown(path)}:{node.lineno}"
        for path in python_files("tests")
        if ".sleep(" in _text(path)
        for node in nodes(path)
        if isinstance(node, ast.Call)
        and isinstance(node.func, ast.Attribute)
        and node.func.attr == "sleep"
        and not (isinstance(node.args[0], ast.Constant) and node.args[0].value == 0)
    ]

    assert slept == []


def test_documents_refer_to_functions_that_exist() -> None:
    """`file.py:function` is in the folder of the document, in the package or in the project."""
    missing = []
    for document in (*ROOT.glob("*.md"), *PACKAGE.rglob("*.md")):
        for file, function in FUNCTION.findall(_text(document)):
            places = (folder / file for folder in (document.parent, PACKAGE, ROOT))
            source = next((_text(place) for place in places if place.exists()), "")
            if not re.search(rf"^ *(?:async )?def {function}\b", source, re.MULTILINE):
                missing.append(f"{shown(document)}: {file}:{function}")

    assert missing == []


def test_no_drawer_for_odds_and_ends() -> None:
    """Anything would fit into modules of these names, so no reader would find it there."""
    drawers = {"utils", "util", "helpers", "helper", "common", "misc", "manager"}

    assert [shown(path) for path in python_files("discoagent") if path.stem in drawers] == []


def test_a_class_name_has_one_meaning() -> None:
    """Otherwise a reader, and a search, has to find out which one is meant."""
    places = defaultdict(set)
    for path in python_files("discoagent"):
        for node in nodes(path):
            if isinstance(node, ast.ClassDef):
                places[node.name].add(shown(path))
    ambiguous = {name: sorted(files) for name, files in places.items() if len(files) > 1}

    assert ambiguous == {}


def test_the_readme_has_one_command_for_each_job() -> None:
    """One line sets up and runs the main job, one the tests. The CI takes it from the README."""
    commands = re.findall(r"^python3 -m venv .*$", _text(ROOT / "README.md"), re.MULTILINE)
    main_job = [command for command in commands if command.endswith("discoctl dev")]
    tests = [command for command in commands if "pytest" in command]
    script = _text(ROOT / ".ci" / "run")

    assert len(main_job) == 1
    assert len(tests) == 1
    assert "--group dev" in tests[0]
    assert "dev" in _project()["dependency-groups"]
    assert "README.md" in script
    assert "--group dev" not in script


def test_run_time_dependencies_are_three() -> None:
    """Each further one is a risk on every host: click, msgpack and pyzmq are enough."""
    names = {re.split(r"[<>=~! ]", each)[0] for each in _project()["project"]["dependencies"]}

    assert names == {"click", "msgpack", "pyzmq"}


def _text(path: Path) -> str:
    return path.read_text(encoding="utf-8")


def _project() -> dict[str, dict[str, list[str]]]:
    """Return pyproject.toml, as far as it is asked for here."""
    with (ROOT / "pyproject.toml").open("rb") as file:
        return tomllib.load(file)

"""Rules that ruff does not have: one test for each, which lists the offending places."""

import re
import tomllib
from pathlib import Path

from tests.house.project import PACKAGE, ROOT, python_files, shown

ALL_PYTHON = python_files("discoagent", "tests", "examples")
FUNCTION = re.compile(r"`([\w/]+\.py):(\w+)`")  # as documents refer to one
PATH = re.compile(r"`((?:discoagent|tests|systemd|examples)/[\w./-]*|\w+/[\w/]+\.py)[`:]")
# The brackets hide this line from the rule.
UNFINISHED = re.compile(r"\b(?:TO[D]O|FIX[M]E|XX[X]|HA[C]K)\b|pragma: no[ ]cover|unittest[.]mock")


def test_nothing_is_unfinished_or_excused() -> None:
    """Notes to self are forgotten, hidden lines untested, and mocks agree with any mistake."""
    assert [shown(path) for path in ALL_PYTHON if UNFINISHED.search(_text(path))] == []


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


def test_documents_refer_to_paths_that_exist() -> None:
    documents = (*ROOT.glob("*.md"), *PACKAGE.rglob("*.md"), *ROOT.glob("tests/**/README.md"))
    missing = [
        f"{shown(document)}: {path}"
        for document in documents
        for path in PATH.findall(_text(document))
        if not any((folder / path).exists() for folder in (document.parent, PACKAGE, ROOT))
    ]

    assert missing == []


def test_the_readme_has_one_command_for_each_job() -> None:
    """One line sets up and runs the main job, one the tests. The CI takes it from the README."""
    commands = re.findall(r"^python3.15 -m venv .*$", _text(ROOT / "README.md"), re.MULTILINE)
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


def test_no_command_installs_this_project_from_an_index() -> None:
    """A package of this name there is not ours."""
    by_name = re.compile(r"""(?<!not run `)pip install (-\S+ )*['"]?discoagent\b(?!\S* @|-)""")
    files = (*python_files("discoagent", "examples"), *ROOT.glob("*.md"), *PACKAGE.rglob("*.md"))

    assert [shown(path) for path in files if by_name.search(_text(path))] == []


def test_the_readme_installs_the_extras_that_the_manual_does() -> None:
    extras = re.compile(r"pip install .*'\.\[(.*?)\]'")
    of_manual = extras.findall(_text(PACKAGE / "manual" / "operating.md"))[0]

    assert set(extras.findall(_text(ROOT / "README.md"))) == {of_manual}

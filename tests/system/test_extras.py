"""The optional libraries: how a user learns what to install."""

import sys
import tomllib
from pathlib import Path

import pytest

from discoagent.system.extras import OPTIONAL, missing
from tests.house.project import PACKAGE


def test_a_missing_library(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The sentence has the command for this interpreter, until the library is installed."""
    monkeypatch.setitem(OPTIONAL, "newcomer", "newcomer>=1")
    monkeypatch.syspath_prepend(tmp_path)
    problem = missing("newcomer")

    assert problem is not None
    assert problem.startswith("newcomer is missing: run ")
    assert sys.executable in problem
    assert problem.endswith(" 'newcomer>=1'")
    (tmp_path / "newcomer.py").touch()
    assert missing("newcomer") is None


def test_the_requirements_are_those_of_the_extras() -> None:
    """The command installs what the extra does."""
    project = tomllib.loads((PACKAGE.parent / "pyproject.toml").read_text())["project"]
    extras = project["optional-dependencies"].values()

    assert set(OPTIONAL.values()) == {each for extra in extras for each in extra}

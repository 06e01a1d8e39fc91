"""ESLint finds undefined and unused names in the dashboard's scripts, and other mistakes."""

import json
import subprocess
from pathlib import Path

import pytest

from discoagent.doors import page
from tests.doors.dashboard.replay import SCRIPTS
from tests.npm import MODULES, environment_with
from tests.processes import clean_environment
from tests.waiting import DEADLINE

pytestmark = pytest.mark.doors

CONFIG = Path(__file__).with_name("eslint.config.cjs")
MISTAKES = "const unused = () => undefinedName + status;"


def findings(directory, bundles):
    """Lint each bundle of {script: text} as one file; return the findings with their places."""
    places = {}
    for bundle, scripts in bundles.items():
        lines = [
            (f"{name}:{number}", line)
            for name, text in scripts.items()
            for number, line in enumerate(text.split("\n"), 1)
        ]
        places[bundle] = [place for place, _ in lines]
        (directory / bundle).write_text("\n".join(line for _, line in lines), encoding="utf-8")
    done = subprocess.run(
        ["node", MODULES / "eslint/bin/eslint.js", "--config", CONFIG, "--format=json", *bundles],
        cwd=directory,
        env=clean_environment() | environment_with("eslint", "@eslint/js", "globals"),
        stdout=subprocess.PIPE,
        timeout=DEADLINE,
        check=False,
    )
    return [
        (places[Path(file["filePath"]).name][it["line"] - 1], it["ruleId"], it["message"])
        for file in json.loads(done.stdout)
        for it in file["messages"]
    ]


def texts(names):
    return {name: (SCRIPTS / name).read_text(encoding="utf-8") for name in names}


def test_only_planted_mistakes_are_found(tmp_path):
    assert set(page.SCRIPTS) == {it.name for it in SCRIPTS.glob("*.js")}
    bundles = {
        "page.js": texts(page.SCRIPTS) | {"planted": MISTAKES},
        "pure.js": texts(page.PURE_SCRIPTS) | {"planted": "document.title = '';"},
    }
    found = findings(tmp_path, bundles)

    assert [it for it in found if it[0] != "planted:1"] == []
    assert sorted(rule for _, rule, _ in found) == [
        "no-restricted-globals",
        "no-undef",
        "no-undef",
        "no-unused-vars",
    ]

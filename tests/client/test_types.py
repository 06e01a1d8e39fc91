"""The types of the client library: they are true, and mypy finds misspelt words with them."""

import re
import subprocess
import sys
from pathlib import Path
from typing import Any, get_args, get_type_hints

import pytest

from discoagent.model import instance, results
from tests.cli.contract import schemas
from tests.house.project import ROOT
from tests.manual.documents import DOCUMENTS, steps

pytestmark = pytest.mark.thorough

RESULTS = {
    "ping": results.PingResult,
    "status": results.StatusResult,
    "service": results.ServiceSummary,
    "known-service": results.KnownService,
    "outcome": results.Outcome,
    "topic": results.TopicSummary,
    "converged": results.ConvergedResult,
    "forgotten": results.ForgetResult,
    "node-keys": results.NodeKeys,
    "key-change": results.KeyChange,
    "evidence": results.NodeEvidence,
    "why": results.WhyResult,
    "drain-plan": results.DrainPlan,
    "reload": results.ReloadResult,
    "maint": instance.MaintenanceShown,
}
PROGRAMS = [
    step.source for path in DOCUMENTS for step in steps(path.read_text()) if step.kind == "python"
]
MISTAKES = """
from discoagent import Disco

with Disco() as disco:
    for it in disco.list("web"):
        print(it.state == "passng")
    for member in disco.members():
        print(member.state == "dwon")
    for event in disco.watch("web"):
        print(event.kind == "add")
    print(disco.status()["redy"], disco.services()[0]["totl"])
    disco.ttl("backup", "wran")
from discoagent import AsyncDisco
from discoagent.aio import Watch
from discoagent.client import AsyncWatch
"""
CORRECT = """
from discoagent import Disco, Event, Instance

instances: dict[str, Instance] = {}


def take(event: Event) -> None:
    if event.kind in ("added", "updated"):
        instances[event.instance.name] = event.instance
    elif event.kind == "removed":
        del instances[event.before.name]


with Disco() as disco:
    for event in disco.watch("web"):
        take(event)
        if event.kind == "added":
            print(event.instance.address)
    online: set[str] = set()
    for change in disco.watch_presence("room:1"):
        if change.kind == "added":
            online.add(change.key)
"""


@pytest.mark.parametrize("name", RESULTS)
def test_a_result_has_the_fields_of_its_schema(name: str) -> None:
    assert list(get_type_hints(RESULTS[name])) == schemas()[f"{name}.json"]["required"]


@pytest.mark.parametrize(
    ("words", "schema"),
    [
        (instance.InstanceState, schemas()["state.json"]),
        (instance.MemberState, schemas()["member.json"]["properties"]["state"]),
        (instance.EventKind, schemas()["event.json"]["properties"]["kind"]),
    ],
    ids=["instance", "member", "event"],
)
def test_the_words_are_those_of_the_schemas(words: Any, schema: dict[str, Any]) -> None:
    assert set(get_args(words)) == set(schema["enum"])


def test_mypy_finds_misspelt_words_and_nothing_else(tmp_path: Path) -> None:
    """The programs of the documents, and one as a user would write it first, have no mistake."""
    texts = {f"program_{number}.py": text for number, text in enumerate(PROGRAMS)}
    for name, text in {**texts, "correct.py": CORRECT, "mistakes.py": MISTAKES}.items():
        (tmp_path / name).write_text(text)
    ran = subprocess.run(
        [sys.executable, "-m", "mypy", "--strict", "--no-error-summary", *tmp_path.glob("*.py")],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )
    found = re.findall(r"^.*?(\w+\.py):(\d+): error: .*\[([\w-]+)\]$", ran.stdout, re.MULTILINE)

    assert len(PROGRAMS) >= 3
    assert ran.stderr == ""
    assert found == [
        ("mistakes.py", "6", "comparison-overlap"),
        ("mistakes.py", "8", "comparison-overlap"),
        ("mistakes.py", "10", "comparison-overlap"),
        ("mistakes.py", "11", "typeddict-item"),
        ("mistakes.py", "11", "typeddict-item"),
        ("mistakes.py", "12", "call-overload"),
        *(("mistakes.py", line, "attr-defined") for line in ("13", "14", "15")),
    ]

"""Each command and program of the README and the manual prints the output that is printed there."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.house.project import ROOT
from tests.manual.documents import DOCUMENTS, MANUAL, Shell, alike, shell, steps


@pytest.fixture(scope="module")
def reader() -> Iterator[Shell]:
    for tool in ("curl", "dig"):
        if shutil.which(tool) is None:
            pytest.skip(f"{tool} is not installed")
    with shell("--http", "--dns") as running:
        yield running


@pytest.mark.parametrize("path", DOCUMENTS, ids=lambda it: it.stem)
def test_the_documents_are_true(reader: Shell, path: Path) -> None:
    """In reading order, in one shell."""
    for step in steps(path.read_text(encoding="utf-8")):
        output = reader.run(step)
        if step.start >= 0:
            assert alike(output) == alike(step.output), step.source
        else:
            assert "Traceback" not in output


@pytest.mark.parametrize("resolver", ["resolved", "dnsmasq", "unbound"])
def test_the_manual_has_the_file_of_a_resolver(resolver: str) -> None:
    """`doctor` refers to it, and an installed package has no examples."""
    tested = (ROOT / "examples" / "dns" / f"{resolver}.conf").read_text(encoding="utf-8")

    assert tested in (MANUAL / "integrations.md").read_text(encoding="utf-8")

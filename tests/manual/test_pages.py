"""The man pages, and the pages of `discoctl manual` on a terminal."""

import click
import pytest

from discoagent.cli import output
from discoagent.cli.manual import PAGES, lay_out, read
from tests.tools.man_pages import PAGES as MAN_PAGES
from tests.tools.man_pages import pages


def test_the_man_pages_are_made_from_the_present_texts() -> None:
    """After a change of a text: `python -m tests.tools.man_pages`."""
    committed = {path.name: path.read_text(encoding="utf-8") for path in MAN_PAGES.iterdir()}

    assert committed == pages()


@pytest.mark.parametrize("columns", [60, 100])
@pytest.mark.parametrize("page", PAGES)
def test_pages_fit_the_terminal(page: str, columns: int) -> None:
    """No line of prose or of a table is longer; examples are never wrapped."""
    lines = list(map(click.unstyle, lay_out(read(page), columns)))
    prose = [line for line in lines if not line.startswith("    ")]

    assert lines
    assert [line for line in prose if output.width(line) > columns] == []


def test_a_table_is_laid_out() -> None:
    """Cells are wrapped, and marks are left out."""
    text = "| name | stands for |\n| --- | --- |\n| `a|b` | **one** of [two](concepts.md) |\n"

    assert list(lay_out(text, 30)) == [
        "NAME  STANDS FOR",
        "a|b   one of two (discoctl",
        "      manual concepts)",
        "",
    ]

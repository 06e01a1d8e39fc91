"""The man pages, and the pages of `discoctl manual` on a terminal."""

import click
import pytest

from discoagent.cli import output
from discoagent.cli.commands.manual.layout import lay_out
from discoagent.cli.commands.manual.pages import PAGES, read, sections
from tests.manual.documents import MANUAL
from tests.tools import manual_pages
from tests.tools.man_pages import PAGES as MAN_PAGES
from tests.tools.man_pages import pages


def test_the_man_pages_are_made_from_the_present_texts() -> None:
    """After a change of a text: `python -m tests.tools.man_pages`."""
    committed = {path.name: path.read_text(encoding="utf-8") for path in MAN_PAGES.iterdir()}

    assert committed == pages()


def test_no_generated_page_is_stale():
    generated = manual_pages.files()
    stale = [it for it in generated if (MANUAL / it).read_text(encoding="utf-8") != generated[it]]

    assert stale == [], "run: python -m tests.tools.manual_pages"


@pytest.mark.parametrize("columns", [60, 80, 100])
def test_pages_fit_the_terminal(columns: int) -> None:
    """Only an example or a single word may be longer: they are never wrapped."""
    lines = [click.unstyle(it) for page in PAGES for it in lay_out(page, read(page), columns)]
    prose = [line for line in lines if not line.startswith("    ") and " " in line.strip()]

    assert prose
    assert [line for line in prose if output.width(line) > columns] == []


def test_a_table_is_laid_out() -> None:
    """Cells are wrapped, and marks are left out."""
    text = "| name | stands for |\n| --- | --- |\n| `a|b` | **one** or two of [these](start.md) |\n"

    assert list(lay_out("http", text, 27)) == [
        "NAME  STANDS FOR",
        "a|b   one or two of",
        "      these [1]",
        "",
        "  [1] discoctl manual start",
        "",
    ]


def test_a_table_that_would_break_a_word_has_its_rows_one_below_the_other() -> None:
    text = (
        "| alert | means |\n| --- | --- |\n"
        "| DiscoagentDatacenterUnreachable | no gateway of that well-known site answers |\n"
        "| a \\| b | |\n"
    )

    assert list(lay_out("http", text, 40)) == [
        "ALERT: DiscoagentDatacenterUnreachable",
        "MEANS: no gateway of that well-known",
        "  site answers",
        "",
        "ALERT: a | b",
        "",
    ]


def test_links_become_notes() -> None:
    """A command that is too long loses the words of its anchor that it does not need."""
    text = (
        "See [a](#tls), [b](https://example.org/b#c), [c](../core/README.md), [a](#tls) and "
        "[d](security.md#replace-the-cluster-key). `discoctl manual\noutputs` has more."
    )

    assert list(lay_out("http", text, 52)) == [
        "See a [1], b [2], c, a [1] and d [3]. The page",
        "outputs [4] has more.",
        "",
        "  [1] discoctl manual 'http#tls'",
        "  [2] https://example.org/b#c",
        "  [3] discoctl manual 'security#replace-the-cluster'",
        "  [4] discoctl manual outputs",
        "",
    ]


def test_anchors_are_those_of_github() -> None:
    """A repeated heading gets a number, and a comment in an example is no heading."""
    text = "# A `b`, c\n\n## `--x`\n\n```sh\n# comment\n```\n\n## `--x`\n"

    assert [it.anchor for it in sections(text)] == ["a-b-c", "--x", "--x-1"]

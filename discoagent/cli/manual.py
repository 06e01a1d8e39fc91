"""`discoctl manual`: the list of pages, and their layout for a terminal."""

import re
import shutil
import sys
from collections.abc import Iterator, Sequence
from importlib.resources import files
from textwrap import wrap
from typing import NamedTuple

import click

from discoagent.cli import output
from discoagent.cli.command import (
    GlobalOptions,
    among,
    subcommand,
)
from discoagent.cli.output import width
from discoagent.cli.views import Column, TableView
from discoagent.errors import NoInstance

CONFIGURATION, OUTPUTS = "agent.toml", "outputs"  # made from the file of `init`, and the schemas
KINDS = {
    "intro": ("start", "concepts", "glossary"),
    "guide": (
        *("services", "checks", "python", "presence", "broadcast"),
        *("integrations", "containers", "consul"),
        *("operating", "joining", "security", "production", "monitoring", "runbooks"),
        "datacenters",
    ),
    "reference": (
        *("services-reference", "checks-reference", "agent-reference", CONFIGURATION, OUTPUTS),
        *("render-reference", "containers-reference", "datacenters-reference"),
        *("http", "dns", "local-api", "reference", "limits", "compatibility", "protocol"),
    ),
}
PAGES = {name: kind for kind, names in KINDS.items() for name in names}
COLUMNS_MAX = 100  # longer lines are hard to read
CELL_LEAST = 8
INDENT = "    "

_LINK = re.compile(r"\[([^]]+)\]\(([^)]+)\)")
_CELL = re.compile(r"(?:`[^`]*`|[^|`])+")
_ITEM = re.compile(r"(\s*(?:[-*]|\d+[.])\s+)(.*)", re.DOTALL)


class ManualPage(NamedTuple):
    """The name of a page, its title, and its key in KINDS."""

    name: str
    title: str
    kind: str


LIST: TableView[ManualPage] = TableView(
    columns=(
        Column("PAGE", lambda it: it.name),
        Column("KIND", lambda it: it.kind),
        Column("TITLE", lambda it: it.title),
    ),
    name=lambda it: it.name,
    to_json=lambda it: it._asdict(),
    none="no pages",
    prose=True,
)


@subcommand(
    "manual",
    example="discoctl manual\ndiscoctl manual start\ndiscoctl manual consul >consul.md",
    exits={1: "there is no such page"},
    formats=output.NAMED,
)
@click.argument("page", required=False, metavar="[PAGE]", shell_complete=among(tuple(PAGES)))
def manual(options: GlobalOptions, page: str | None) -> int:
    """Show a page of the manual; without PAGE list the pages."""
    printer = options.printer()
    if page is None:
        listed = [ManualPage(it, read(it).partition("\n")[0][2:], PAGES[it]) for it in PAGES]
        printer.many(listed, LIST)
        return 0
    if page not in PAGES:
        raise NoInstance(f"{page}: no such page; use one of {', '.join(PAGES)}")
    text = read(page)
    if sys.stdout.isatty():
        columns = min(shutil.get_terminal_size().columns, COLUMNS_MAX)
        click.echo_via_pager(f"{line}\n" for line in lay_out(text, columns))
    else:
        printer.line(text.rstrip("\n"))
    return 0


def read(page: str) -> str:
    """Return the Markdown text of a page."""
    if page == OUTPUTS:
        from discoagent.cli import schema

        return schema.page()
    if page == CONFIGURATION:
        from discoagent.cli.init import configuration

        return f"# Every setting of the agent and the doors\n\n```toml\n{configuration()}```\n"
    return (files("discoagent") / "manual" / f"{page}.md").read_text(encoding="utf-8")


def lay_out(text: str, columns: int) -> Iterator[str]:
    """Yield the lines of a Markdown text for a terminal with so many columns."""
    for number, part in enumerate(
        re.split(r"^(```.*?^```$)", text, flags=re.MULTILINE | re.DOTALL)
    ):
        if number % 2:
            yield from (INDENT + line for line in part.splitlines()[1:-1])
            yield ""
            continue
        for block in filter(None, re.split(r"\n{2,}", part.strip("\n"))):
            yield from _block(block, columns)
            yield ""


def _block(text: str, columns: int) -> Iterator[str]:
    """Yield the lines of a heading, a table, a list or a paragraph."""
    if text.startswith("#"):
        yield from (click.style(line, bold=True) for line in wrap(text.lstrip("# "), columns))
    elif text.startswith("|"):
        titles, _, *rows = ([*_cells(line)] for line in text.splitlines())
        yield from _table([[it.upper() for it in titles], *rows], columns)
    elif set(text) == {"-"}:
        yield text[0] * columns
    else:
        for item in re.split(r"\n(?=\s*(?:[-*]|\d+[.])\s)", text):
            mark, rest = found.groups() if (found := _ITEM.fullmatch(item)) else ("", item)
            indent = " " * len(mark)
            yield from wrap(mark + _plain(rest), columns, subsequent_indent=indent)


def _plain(text: str) -> str:
    """Return a text without the marks of Markdown; a link to another page names its command."""

    def link(found: re.Match[str]) -> str:
        page = found[2].partition(".md")[0]
        return f"{found[1]} (discoctl manual {page})" if page in PAGES else found[1]

    return _LINK.sub(link, " ".join(text.split())).replace("**", "")


def _cells(line: str) -> Iterator[str]:
    """Yield the cells of a table's row; a bar in backquotes is text."""
    for cell in _CELL.findall(line.strip().removeprefix("|").removesuffix("|")):
        yield _plain(cell).replace("`", "")


def _table(rows: Sequence[Sequence[str]], columns: int) -> Iterator[str]:
    """Yield a table whose cells are wrapped so that it has at most so many columns."""
    widths = [max(width(row[at]) for row in rows) for at in range(len(rows[0]))]
    gaps = 2 * (len(widths) - 1)
    while sum(widths) + gaps > columns and max(widths) > CELL_LEAST:
        widths[widths.index(max(widths))] -= 1
    for row in rows:
        cells = [wrap(it, room) or [""] for it, room in zip(row, widths, strict=True)]
        for at in range(max(map(len, cells))):
            line = [cell[at] if at < len(cell) else "" for cell in cells]
            padded = (it + " " * (room - width(it)) for it, room in zip(line, widths, strict=True))
            yield "  ".join(padded).rstrip()

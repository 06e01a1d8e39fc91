"""The layout of the manual's Markdown for a terminal.

A link becomes a numbered note below its paragraph, list or table. There the command has a line of
its own, so it is never wrapped, and no punctuation follows it.
"""

import re
from collections.abc import Iterator, Sequence
from textwrap import wrap

import click

from discoagent.cli.commands.manual.pages import EXAMPLE, PAGES, command_for, split_target
from discoagent.cli.output import GAP, width

CELL_LEAST = 16  # a narrower column has one word a line
INDENT = "    "
TIE = "\0"  # a space at which no line is broken

_LINK = re.compile(
    r"\[(?P<label>[^]]+)\]\((?P<target>[^)]+)\)|`discoctl manual '?(?P<named>[\w.#-]+)'?`"
)
_CELL = re.compile(r"(?:`[^`]*`|\\\||[^|`])+")
_ITEM = re.compile(r"(\s*(?:[-*]|\d+[.])\s+)(.*)", re.DOTALL)


class _Notes:
    """The links of one block of a page."""

    def __init__(self, page: str) -> None:
        self._page = page
        self._numbers: dict[str, int] = {}

    def plain(self, text: str) -> str:
        """Return a text without the marks of Markdown, and with the numbers of its links."""
        return _LINK.sub(self._mark, " ".join(text.split())).replace("**", "")

    def lines(self, columns: int) -> Iterator[str]:
        """Yield a line for each link, with its command or its URL."""
        for target, number in self._numbers.items():
            mark = f"  [{number}] "
            yield mark + (target if "://" in target else command_for(target, columns - len(mark)))

    def _mark(self, link: re.Match[str]) -> str:
        label, target = link["label"], link["target"] or link["named"]
        if target.startswith("#"):
            target = self._page + target
        page, _ = split_target(target)
        if "://" not in target and page not in PAGES:
            return label or link[0]
        if link["named"]:
            begins_sentence = link.string[: link.start()][-2:] in ("", ". ")
            label = f"{'The' if begins_sentence else 'the'} page {page}"
        return f"{label}{TIE}[{self._numbers.setdefault(target, len(self._numbers) + 1)}]"


def lay_out(page: str, text: str, columns: int) -> Iterator[str]:
    """Yield the lines of a page's text, or a part of it, for a terminal with so many columns."""
    for number, part in enumerate(EXAMPLE.split(text)):
        if number % 2:
            yield from (INDENT + line for line in part.splitlines()[1:-1])
            yield ""
            continue
        for block in filter(None, re.split(r"\n{2,}", part.strip("\n"))):
            notes = _Notes(page)
            yield from (line.replace(TIE, " ") for line in _block(block, notes, columns))
            yield ""
            if lines := list(notes.lines(columns)):
                yield from (*lines, "")


def _block(text: str, notes: _Notes, columns: int) -> Iterator[str]:
    """Yield the lines of a heading, a table, a list or a paragraph."""
    if text.startswith("#"):
        yield from (click.style(line, bold=True) for line in _wrap(text.lstrip("# "), columns))
    elif text.startswith("|"):
        titles, _, *rows = (_cells(line, notes) for line in text.splitlines())
        yield from _table([it.upper() for it in titles], rows, columns)
    elif set(text) == {"-"}:
        yield text[0] * columns
    else:
        for item in re.split(r"\n(?=\s*(?:[-*]|\d+[.])\s)", text):
            mark, rest = found.groups() if (found := _ITEM.fullmatch(item)) else ("", item)
            yield from _wrap(mark + notes.plain(rest), columns, " " * len(mark))


def _wrap(text: str, columns: int, indent: str = "") -> list[str]:
    """Break a text only at spaces, so that names can be copied and searched for."""
    return wrap(
        text, columns, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False
    )


def _cells(line: str, notes: _Notes) -> list[str]:
    """Return the cells of a table's row; a bar in backquotes or after a backslash is text."""
    cells = _CELL.findall(line.strip().removeprefix("|").removesuffix("|"))
    return [notes.plain(it).replace("`", "").replace("\\|", "|") for it in cells]


def _table(titles: Sequence[str], rows: Sequence[Sequence[str]], columns: int) -> Iterator[str]:
    """Yield a table with wrapped cells; if it does not fit, its rows one below the other."""
    widths = _widths([titles, *rows], columns)
    if widths is None:
        yield from _stacked(titles, rows, columns)
        return
    for row in (titles, *rows):
        cells = [_wrap(it, room or 1) or [""] for it, room in zip(row, widths, strict=True)]
        for at in range(max(map(len, cells))):
            line = [cell[at] if at < len(cell) else "" for cell in cells]
            padded = (it + " " * (room - width(it)) for it, room in zip(line, widths, strict=True))
            yield GAP.join(padded).rstrip()


def _widths(rows: Sequence[Sequence[str]], columns: int) -> list[int] | None:
    """Return the widths with which a table fits and no word is broken; None if there are none."""
    widths, least = [], []
    for cells in zip(*rows, strict=True):
        widths.append(max(map(width, cells)))
        least.append(max([CELL_LEAST, *map(width, " ".join(cells).split())]))
    while sum(widths) + len(GAP) * (len(widths) - 1) > columns:
        wider = [at for at, low in enumerate(least) if widths[at] > low]
        if not wider:
            return None
        widths[max(wider, key=widths.__getitem__)] -= 1
    return widths


def _stacked(titles: Sequence[str], rows: Sequence[Sequence[str]], columns: int) -> Iterator[str]:
    """Yield each row as a paragraph, with a line for each cell after the title of its column."""
    for number, row in enumerate(rows):
        if number:
            yield ""
        for title, cell in zip(titles, row, strict=True):
            if cell:
                yield from _wrap(f"{title}: {cell}" if title else cell, columns, GAP)

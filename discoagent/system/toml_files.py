"""TOML files: those of a directory, their tables, and the lines of their keys.

`tomllib` needs time and memory by the square of a key's parts, and a frame of the stack for each
level of nesting. So the shape of a text is checked before it is parsed.
"""

import os
import re
import tomllib
import unicodedata
from pathlib import Path
from typing import Any

from discoagent.system.escapes import printable
from discoagent.system.text_files import TextFileError

DEPTH_MAX = 16  # parts of a dotted key, and levels of brackets
WORD_MAX = 1_024  # characters of a number, or of a key without quotes
DOTS_MAX = 131_072  # each may make a table; more than a valid file of 1 MiB can have
REPORTS_MAX = 20  # errors or warnings of one kind that are shown for a file
OTHER_FORMATS = (".yaml", ".yml", ".conf")

# The closing quotes are optional, so that no match fails and the search stays linear.
_STRING_OR_COMMENT = re.compile(
    r'"""(?:[^"\\]+|\\.|"(?!""))*"{0,5}'
    r"|'''(?:[^']+|'(?!''))*'{0,5}"
    r'|"(?:[^"\\\n]+|\\.)*"?'
    r"|'[^'\n]*'?"
    r"|#[^\n]*",
    re.DOTALL,
)
_TOO_LONG = {
    re.compile(rf"(?<![\w-])[\w-]{{{WORD_MAX + 1}}}"): (
        f"a key or number has more than {WORD_MAX} characters"
    ),
    re.compile(rf"(?:\.[ \t]*+[\w-]++[ \t]*+){{{DEPTH_MAX}}}"): (
        f"a key has more than {DEPTH_MAX} parts"
    ),
}
_BRACKET = re.compile(r"[\[\]{}]")
_PLACE = re.compile(r" \(at (?:line (\d+), column (\d+)|end of document)\)$")
_PART = r"""[\w-]++|"[^"]*+"|'[^']*+'"""
_STATEMENT = re.compile(rf"\s*+(\[*+)\s*+((?:{_PART})(?:\s*+\.\s*+(?:{_PART}))*)\s*+[\]=]")


def listed(directory: Path, warnings: list[str], also: tuple[str, ...] = ()) -> list[Path]:
    """Return the `*.toml` of a directory in order, and warn of files that may be meant as such.

    `also` has further suffixes to return. Names that begin with a dot are left out: editors and
    other tools make them. Raises TextFileError, but not if there is no such directory.
    """
    try:
        paths = sorted(directory.iterdir())
    except OSError as error:
        if isinstance(error, FileNotFoundError) and not os.path.islink(directory):
            return []
        raise TextFileError.of(directory, error) from None
    found = []
    for path in paths:
        if path.name.startswith("."):
            if path.suffix == ".toml" and os.path.isfile(path):
                warnings.append(f"{printable(str(path))}: ignored, as its name begins with a dot")
        elif path.suffix in (".toml", *also):
            found.append(path)
        elif path.suffix.lower() in (".toml", *OTHER_FORMATS):
            warnings.append(f"{printable(str(path))}: skipped; write it in TOML, as NAME.toml")
    return found


def parse(text: str, file: str | Path) -> dict[str, Any]:
    """Return the table of a TOML text. Raises TextFileError."""
    _check_shape(text, file)
    try:
        return tomllib.loads(text)
    except ValueError as error:
        raise _syntax_error(str(error), text, file) from None


def key_lines(text: str) -> dict[str, int]:
    """Return the first line of each key and table, by the first one or two parts of its name."""
    lines: dict[str, int] = {}
    table: list[str] = []
    for number, line in enumerate(text.split("\n"), 1):
        if found := _STATEMENT.match(line):
            parts = [part.strip("\"'") for part in re.findall(_PART, found[2])]
            if found[1]:
                table = parts
            else:
                parts = table + parts
            lines.setdefault(parts[0], number)
            lines.setdefault(".".join(it[:WORD_MAX] for it in parts[:2]), number)
    return lines


def table_lines(text: str, name: str) -> list[int]:
    """Return the line of each `[[name]]`."""
    found = enumerate(map(_STATEMENT.match, text.split("\n")), 1)
    return [number for number, it in found if it and it[1] == "[[" and it[2] == name]


def clipped(message: str) -> str:
    """Return a message that quotes a file: without control characters, and of a few lines."""
    return printable(message if len(message) <= 400 else f"{message[:250]}...{message[-140:]}")


def _check_shape(text: str, file: str | Path) -> None:
    bare = _STRING_OR_COMMENT.sub(lambda it: "s" + "\n" * it[0].count("\n"), text)

    def refusal(found: re.Match[str], cause: str) -> TextFileError:
        return TextFileError(file, bare.count("\n", 0, found.start()) + 1, cause)

    for pattern, cause in _TOO_LONG.items():
        if found := pattern.search(bare):
            raise refusal(found, cause)
    if bare.count(".") > DOTS_MAX:
        raise TextFileError(file, None, f"its keys have more than {DOTS_MAX} dots")
    depth = 0
    for bracket in _BRACKET.finditer(bare):
        depth += 1 if bracket[0] in "[{" else -1
        if depth > DEPTH_MAX:
            raise refusal(bracket, f"is nested more than {DEPTH_MAX} levels deep")


def _syntax_error(message: str, text: str, file: str | Path) -> TextFileError:
    place = _PLACE.search(message)
    if place is None:
        return TextFileError(file, None, clipped(message))
    cause = clipped(message[: place.start()])
    if place[1] is None:
        return TextFileError(file, text.rstrip().count("\n") + 1, f"{cause} at the end of the file")
    line, column = int(place[1]), int(place[2])
    cause += f" at column {column}"
    # Curly quotes and no-break spaces come with text from web pages, and look right.
    there = text.split("\n")[line - 1][column - 1 : column]
    if not there.isascii():
        cause += f", which has U+{ord(there):04X} {unicodedata.name(there, '')}".rstrip()
    return TextFileError(file, line, cause)

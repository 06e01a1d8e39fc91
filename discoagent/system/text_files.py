"""Reads the text files that people write, however their editor has saved them.

A byte order mark is dropped, and each line ends in a line feed. What is not UTF-8, too large, or
not a regular file is refused, with the file, the line and the cause.
"""

import codecs
import os
from collections.abc import Callable
from pathlib import Path
from typing import IO, Literal

from discoagent.system import safe_paths
from discoagent.system.escapes import printable

BYTES_MAX = 1024 * 1024

Errors = Literal["strict", "replace", "surrogateescape"]

# The mark of UTF-32 LE begins like that of UTF-16 LE, so it comes first.
_MARKS = {
    codecs.BOM_UTF32_LE: "UTF-32",
    codecs.BOM_UTF32_BE: "UTF-32",
    codecs.BOM_UTF16_LE: "UTF-16",
    codecs.BOM_UTF16_BE: "UTF-16",
}


class TextFileError(Exception):
    """A file cannot be used. `line` is None if unknown; `errno` is set if the system refused."""

    def __init__(
        self, file: str | Path, line: int | None, cause: str, errno: int | None = None
    ) -> None:
        place = printable(str(file)) + ("" if line is None else f":{line}")
        super().__init__(f"{place}: {printable(cause)}")
        self.file = str(file)
        self.line = line
        self.cause = cause
        self.errno = errno

    @classmethod
    def of(cls, file: str | Path, error: OSError) -> "TextFileError":
        """Return the error for a file or directory that the system cannot open."""
        if isinstance(error, FileNotFoundError) and os.path.islink(file):
            cause = f"is a link to {os.path.realpath(file)}, which does not exist"
            return cls(file, None, cause, error.errno)
        return cls(file, None, (error.strerror or str(error)).removeprefix(f"{file} "), error.errno)


def read_text(
    path: str | Path,
    limit: int = BYTES_MAX,
    *,
    errors: Errors = "strict",
    check: Callable[[os.stat_result], None] | None = None,
) -> str:
    """Return the text of a regular file of at most `limit` bytes. Raises TextFileError.

    `errors` is that of `bytes.decode`. `check` may refuse the opened file by its owner and mode.
    """
    try:
        safe_paths.check_kind(path, "use a file instead", follow=True)
    except safe_paths.ExposedError as error:
        raise TextFileError(path, None, str(error.strerror).removeprefix(f"{path} ")) from None
    except OSError as error:
        raise TextFileError.of(path, error) from None
    try:
        with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
            if check is not None:
                check(os.fstat(file.fileno()))
            return read_stream(file, path, limit, errors=errors)
    except OSError as error:
        raise TextFileError.of(path, error) from None


def read_stream(
    stream: IO[bytes], name: str | Path, limit: int = BYTES_MAX, *, errors: Errors = "strict"
) -> str:
    """Return the text of an open file or a pipe, which errors call `name`. Raises TextFileError."""
    raw = stream.read(limit + 1) or b""
    if len(raw) > limit:
        raise TextFileError(name, None, f"is larger than {limit} bytes")
    if encoding := _wide_encoding(raw):
        raise TextFileError(name, 1, f"is not UTF-8 but {encoding}; save the file as UTF-8")
    raw = raw.removeprefix(codecs.BOM_UTF8).replace(b"\r\n", b"\n").replace(b"\r", b"\n")
    try:
        return raw.decode(errors=errors)
    except UnicodeDecodeError as error:
        line = raw.count(b"\n", 0, error.start) + 1
        raise TextFileError(name, line, "is not UTF-8; save the file as UTF-8") from None


def _wide_encoding(raw: bytes) -> str | None:
    """Recognize UTF-16 and UTF-32 by their mark, or by the zeros between the first letters."""
    for mark, encoding in _MARKS.items():
        if raw.startswith(mark):
            return encoding
    match [byte == 0 for byte in raw[:4]]:
        case [False, True, False, True] | [True, False, True, False]:
            return "UTF-16"
        case [False, True, True, True] | [True, True, True, False]:
            return "UTF-32"
        case _:
            return None

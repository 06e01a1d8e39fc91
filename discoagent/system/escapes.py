"""Makes untrusted text safe: it can neither forge a line nor control a terminal. Pure."""

import re

_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f]")


def printable(text: str) -> str:
    """Return a text with Python's escapes for its control and other unprintable characters."""
    if text.isprintable():
        return text
    return "".join(it if it.isprintable() else repr(it)[1:-1] for it in text)


def one_line(text: str, bytes_max: int) -> str:
    """Return a text with spaces for its control characters, `shortened`."""
    return shortened(_CONTROL.sub(" ", text), bytes_max)


def shortened(text: str, bytes_max: int) -> str:
    """Return as much of a text as fits into so many bytes of UTF-8."""
    return text.encode(errors="replace")[:bytes_max].decode(errors="ignore")

"""Escapes for untrusted text, so that it can neither forge a line nor control a terminal. Pure."""


def printable(text: str) -> str:
    """Return a text with Python's escapes for its control and other unprintable characters."""
    if text.isprintable():
        return text
    return "".join(it if it.isprintable() else repr(it)[1:-1] for it in text)

"""Finds the name that a mistyped one probably means."""

from collections.abc import Iterable
lazy from difflib import get_close_matches


def closest(word: str, known: Iterable[str], cutoff: float = 0.6) -> str | None:
    """Return the known name that is most similar, if any reaches the cutoff."""
    try:
        found = get_close_matches(word, known, n=1, cutoff=cutoff)
    except OSError:  # difflib cannot be loaded just now; the error must not fail for its hint
        return None
    return found[0] if found else None

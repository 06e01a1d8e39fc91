"""A finding of `discoctl doctor`. Any subsystem may report one."""

from collections.abc import Collection
from enum import StrEnum
from typing import NamedTuple

NAMES_MAX = 5


class State(StrEnum):
    """The severity of a finding."""

    OK = "ok"
    WARNING = "warning"
    PROBLEM = "problem"


class Finding(NamedTuple):
    """A finding about one subject. `advice` is the remedy, empty if nothing is wrong."""

    subject: str
    state: State
    text: str
    advice: str = ""


def first_names(names: Collection[str], most: int = NAMES_MAX) -> str:
    """Return the first few names for a finding or the log, and the number of the others."""
    more = f" and {len(names) - most} more" if len(names) > most else ""
    return ", ".join(sorted(names)[:most]) + more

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


def first_names(names: Collection[str]) -> str:
    """Return the first few names for a finding, and the number of the others."""
    more = f" and {len(names) - NAMES_MAX} more" if len(names) > NAMES_MAX else ""
    return ", ".join(sorted(names)[:NAMES_MAX]) + more

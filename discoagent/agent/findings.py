"""A finding of `discoctl doctor`. Any subsystem may report one."""

from enum import StrEnum
from typing import NamedTuple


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

"""A finding of `discoctl doctor`. Any subsystem may report one."""

from collections.abc import Collection
from enum import StrEnum
from typing import NamedTuple

from discoagent.model.redaction import HIDDEN

NAMES_MAX = 5


class State(StrEnum):
    """The severity of a finding."""

    OK = "ok"
    WARNING = "warning"
    PROBLEM = "problem"


class Finding(NamedTuple):
    """A finding about one subject. `advice` is the remedy, empty if nothing is wrong.

    If the text or the advice may quote a file, a request or a command, only operators see them.
    `public` is then the text for other users and for a bundle, and must quote nothing.
    """

    subject: str
    state: State
    text: str
    advice: str = ""
    public: str = ""

    def row(self, *, sees_secrets: bool) -> tuple[str, State, str, str]:
        """Return it as the local API has it."""
        if sees_secrets or self.public in ("", self.text):
            return self.subject, self.state, self.text, self.advice
        advice = "" if self.state is State.OK else "run `discoctl doctor` as root to see the rest"
        return self.subject, self.state, self.public, advice


def with_hidden_rest(summary: str) -> str:
    """Return the public text of a finding of which others get only this summary, if it has one."""
    return summary and f"{summary}: {HIDDEN}"


def first_names(names: Collection[str], most: int = NAMES_MAX) -> str:
    """Return the first few names for a finding or the log, and the number of the others."""
    more = f" and {len(names) - most} more" if len(names) > most else ""
    return ", ".join(sorted(names)[:most]) + more

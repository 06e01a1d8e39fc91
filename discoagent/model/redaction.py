"""The public parts of a join command and of its outcome."""

import re

HIDDEN = "(hidden)"
EXEC = "exec="


def join_program(first_word: str) -> str:
    """Return `exec=PROGRAM`. By mistake, the word may be `TOKEN=value`, a URL or a command line."""
    return EXEC + re.sub(r"(?s)([\s=:]).*", rf"\1{HIDDEN}", first_word.removeprefix(EXEC))


def without_output(outcome: str) -> str:
    """Return how a join command has ended, without the text that it printed."""
    summary, _, printed = outcome.partition(": ")
    return f"{summary}: {HIDDEN}" if printed else summary

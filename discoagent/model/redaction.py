"""Hides what a finding quotes from a file, a request or a command: it may be a secret."""

import re

HIDDEN = "(hidden)"
EXEC = "exec="
# Findings with these subjects may quote a value from a file, a request or a container's label.
QUOTING_SUBJECTS = (
    *("services", "files", "restart", "requests", "lookup"),
    *("discoagent-http", "discoagent-containers"),
)
# A long value is clipped and has no closing quote, so all text from its start on is hidden.
_QUOTED = re.compile(
    r"""(?: (?<!\w) (?<!service[ ]) (?<!`[ ]of[ ]) ['"]  # except the name of a service
          | \b (?:https?|tcp|grpc|exec) :\S              # a check
          | (?<=the[ ]agent[ ]cannot[ ]look[ ]up[ ])     # the host of a check
        ) .*""",
    re.DOTALL | re.VERBOSE,
)
_JOIN_OUTCOME = re.compile(r": ((?:it|its|cannot|this host) .*)", re.DOTALL)


def without_values(message: str) -> str:
    """Return a message up to the first value that it quotes."""
    return _QUOTED.sub(HIDDEN, message)


def join_program(first_word: str) -> str:
    """Return `exec=PROGRAM`. By mistake, the word may be `TOKEN=value`, a URL or a command line."""
    return EXEC + re.sub(r"(?s)([\s=:]).*", rf"\1{HIDDEN}", first_word.removeprefix(EXEC))


def without_output(outcome: str) -> str:
    """Return how a join command has ended, without the text that it printed."""
    summary, _, printed = outcome.partition(": ")
    return f"{summary}: {HIDDEN}" if printed else summary


def redacted_finding(subject: str, text: str, advice: str) -> tuple[str, str]:
    """Return the text and the advice of a finding without what they quote."""
    if subject == "join" and text.startswith(EXEC):
        name, outcome, *_ = *_JOIN_OUTCOME.split(text), HIDDEN
        return f"{join_program(name)}: {without_output(outcome)}", advice
    if subject in QUOTING_SUBJECTS and _QUOTED.search(text):
        return without_values(text), ""  # the advice may be the rest of the value
    return text, advice

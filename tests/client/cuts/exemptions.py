"""The differences between the agent's list and the open handles that the manual permits.

An exemption permits only one other state: the call's effect if the agent has executed the request,
and else the state before the call.
"""

from collections.abc import Callable
from typing import NamedTuple


class Exemption(NamedTuple):
    applies: Callable  # gets the `Trial`, and the id or key
    sentence: str  # in limits.md
    examples: str  # a pattern for cases that need it


def changes_without_answer(trial, _):
    change = trial.case.change
    return trial.error and not (change.makes_handles or trial.oracle.is_closed_by_call)


def bypasses_handle(trial, _):
    return trial.case.change.method in ("Disco.ttl", "Disco.maint", "Disco.drain")


def closes_unheld(trial, _):
    return trial.error and trial.oracle.is_closed_by_call and "hold" in trial.options


def _fails_to_register(trial):
    return trial.error and trial.case.change.method.startswith("Disco.register")


def repeats_or_shares(trial, key):
    is_repetition = trial.handle is not None and key == "a"
    return _fails_to_register(trial) and (is_repetition or "shared" in trial.options)


def registers_beyond_client(trial, _):
    has_given_up = trial.case.ending.endswith(("timeout", "interrupt"))
    return _fails_to_register(trial) and has_given_up and trial.case.change.outlasts_client


def never_gets_answer(trial, key):
    case = trial.case
    is_lost = case.operation == "register" and case.fault != "late" and case.change.require
    return _fails_to_register(trial) and is_lost and key == case.key and key not in trial.handles


def fails_in_wait_seen(trial, _):
    has_raised = trial.error and not trial.case.ending.startswith("cancel")
    return has_raised and trial.case.operation == "seen" and trial.case.story != "closed"


def interrupts_optional(trial, _):
    return trial.case.ending == "interrupt" and not trial.case.change.require


EXEMPTIONS = [
    Exemption(
        changes_without_answer,
        "any change or broadcast | It may or may not take effect.",
        r"Track.update\(\) \w+ plain .* late timeout",
    ),
    Exemption(
        bypasses_handle,
        "it may lack an unanswered change, or a state that was set by id",
        r"Disco.drain\(\) \w+ plain .* late waits",
    ),
    Exemption(
        closes_unheld,
        "With `hold=False`, `close` raises while the agent is away, and removes nothing later.",
        r"Track.close\(unheld\) \w+ plain .* request kill waits",
    ),
    Exemption(
        repeats_or_shares,
        "If an unanswered `register` only repeated an existing registration, or is `shared`, "
        "the instance stays.",
        r"Disco.register\((again\) \w+ plain .* late timeout|shared\) tasks plain .* late cancel)",
    ),
    Exemption(
        registers_beyond_client,
        "After a timeout or an interrupt, an instance also stays if it is static, belongs to "
        "another `pid`, or has `hold=False`.",
        r"Disco.register\((static|pid|unheld)\) \w+ plain .* late (timeout|interrupt)",
    ),
    Exemption(
        never_gets_answer,
        "If the connection breaks before the answer to `register`, the instance may stay, "
        "as after a kill.",
        r"Disco.register\(\) \w+ (plain|closed) .* answer (lost|kill) waits",
    ),
    Exemption(
        fails_in_wait_seen,
        "If a restart of the agent, a timeout or an interrupt ends the wait of "
        "`register(wait_seen=…)`, the client still holds the instance.",
        r"Disco.register\(wait_seen\) \w+ plain seen#1 answer kill (waits|timeout|interrupt)",
    ),
    Exemption(
        interrupts_optional,
        "a timeout is no error, and an interrupted `register` or `track` leaves what it made.",
        r"Disco.track\(optional\) threads (plain|retried) .* late interrupt",
    ),
]

"""The instances that were drained for a shutdown, and that nobody has taken back into service."""

from collections.abc import Collection

from discoagent.agent.findings import Finding, State
from discoagent.core.entry import Entry

NAMES_MAX = 5
ADVICE = "if the work on this host is done, run `discoctl drain --undo`"


def examine_drains(entries: Collection[Entry]) -> list[Finding]:
    """Return a warning if there are instances that were drained before this agent started."""
    if not entries:
        return []
    names = first_names([f"{it.name}/{it.id}" for it in entries])
    text = f"draining since before the agent started: {names}"
    return [Finding("draining", State.WARNING, text, ADVICE)]


def first_names(names: Collection[str]) -> str:
    """Return the first few names for a finding, and the number of the others."""
    more = f" and {len(names) - NAMES_MAX} more" if len(names) > NAMES_MAX else ""
    return ", ".join(sorted(names)[:NAMES_MAX]) + more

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
    names = sorted(f"{it.name}/{it.id}" for it in entries)
    more = f" and {len(names) - NAMES_MAX} more" if len(names) > NAMES_MAX else ""
    text = f"draining since before the agent started: {', '.join(names[:NAMES_MAX])}{more}"
    return [Finding("draining", State.WARNING, text, ADVICE)]

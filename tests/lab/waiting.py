"""Waiting for what has no event: look again and again, with one deadline."""

import time
from collections.abc import Callable

DEADLINE = 90.0  # seconds that anything may take before the test fails
SLACK = 4.0  # seconds that a busy machine may add to a promised time
LOOK_SECONDS, LOOK_SECONDS_MAX = 0.02, 0.2


def watched[T](look: Callable[[], T], seconds: float) -> T:
    """Return what `look` sees as soon as it is true; after `seconds`, whatever it sees."""
    began = time.monotonic()
    while not (seen := look()) and (waited := time.monotonic() - began) < seconds:
        # Back off, because many polls start a process or ask every agent.
        time.sleep(min(max(LOOK_SECONDS, waited / 20), LOOK_SECONDS_MAX, seconds - waited))
    return seen


def until[T](look: Callable[[], T], what: str, within: float = DEADLINE) -> T:
    """Return what `look` sees as soon as it is true; fails with `what` after `within` seconds."""
    seen = watched(look, within)
    assert seen, f"waited {within:g} s for {what}"
    return seen

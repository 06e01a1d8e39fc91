"""A steady load: its pacing, its names, and the commands that control its generators.

A generator is a program of the kit. It answers each of these lines with JSON:

    rate CHANGES            make so many changes a second from now on
    made                    the number of changes so far
    probe KIND COUNT HOSTS  so many hosts take turns to add entries that carry their creation time
    entries                 "NAME ID NODE" of each live entry, except the probes
    received MESSAGE        how many of these questions, such as SyncRequest, the hosts have got
    agreed                  whether the agent has every step of every host
"""

import json
import time
from typing import Any

from tests.benchmarks.kit.programs import Program

TOPICS = [f"room:{number}" for number in range(100)]
PROBE = "probe"  # the service and the topic of the probes
PROBE_GAP = 0.013  # seconds; no multiple of the other periods
JOIN, REGISTRATION, BROADCAST = "join", "registration", "broadcast"
POLL = 0.001  # seconds; a longer wait would turn the load into bursts
TURN_MAX = 200  # changes at a time, so that a late generator still does its other work


class Pace:
    """An open-loop schedule: the offered rate does not depend on the receiver."""

    def __init__(self) -> None:
        self.made = 0
        self.set(0)

    def set(self, rate: float) -> None:
        """Change the rate, and drop any backlog."""
        self._rate, self._since, self._before = rate, time.monotonic(), self.made

    def take(self) -> range:
        """Return the serial numbers of the changes that are due."""
        due = self._before + int(self._rate * (time.monotonic() - self._since))
        first, self.made = self.made, min(due, self.made + TURN_MAX)
        return range(first, self.made)


def command(running: Program, *words: object) -> Any:
    """Send a command, and return its decoded answer."""
    return json.loads(running.ask(" ".join(map(str, words))))

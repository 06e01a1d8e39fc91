"""The times in which the hosts of the lab notice a cut, and recover from it."""

from tests.lab.waiting import SLACK

DOWN_AFTER = 4.0
HEALED = 3.0 + SLACK  # seconds from the link coming back until all views are one

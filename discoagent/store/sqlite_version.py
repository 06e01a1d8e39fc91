"""The oldest SQLite that the store supports."""

import sqlite3

from discoagent.errors import InvalidRequest

OLDEST = (3, 25)  # for window functions


def require_sqlite() -> None:
    """Raise InvalidRequest for an older SQLite, whose syntax errors would look like file damage."""
    if sqlite3.sqlite_version_info < OLDEST:
        raise InvalidRequest(
            f"the agent needs SQLite {OLDEST[0]}.{OLDEST[1]} or newer, but this Python has "
            f"{sqlite3.sqlite_version}; upgrade the system's SQLite, or use another Python"
        )

"""The room's sessions, in a SQLite file. On several machines, use your shared database instead."""

import os
import secrets
import sqlite3
from contextlib import closing

PATH = os.environ.get("ROOM_SESSIONS", "room-sessions.db")


def create(name: str) -> str:
    """Start a session, and return its token."""
    token = secrets.token_hex()
    _execute("INSERT INTO sessions VALUES (?, ?)", token, name)
    return token


def find_user(token: str | None) -> str | None:
    """Return the user of a session, or None if it has ended."""
    rows = _execute("SELECT name FROM sessions WHERE token = ?", token)
    return rows[0][0] if rows else None


def end_all(name: str) -> None:
    """End a user's sessions on all devices."""
    _execute("DELETE FROM sessions WHERE name = ?", name)


def _execute(statement: str, *values: str | None) -> list[tuple[str]]:
    with closing(sqlite3.connect(PATH, isolation_level=None)) as database:
        database.execute("CREATE TABLE IF NOT EXISTS sessions (token TEXT PRIMARY KEY, name TEXT)")
        return database.execute(statement, values).fetchall()

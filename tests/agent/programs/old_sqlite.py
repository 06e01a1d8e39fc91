"""An agent on a Python that reports SQLite 3.24."""

import sqlite3

from discoagent.agent.command import main

if __name__ == "__main__":
    sqlite3.sqlite_version, sqlite3.sqlite_version_info = "3.24.0", (3, 24, 0)
    main()

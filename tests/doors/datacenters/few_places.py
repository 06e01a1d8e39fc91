"""The DNS door with few places for queries that wait."""

from discoagent.doors.dns import waiting
from discoagent.doors.dns.__main__ import main

if __name__ == "__main__":
    waiting.WAITING_MAX = 3
    main()

"""The DNS door with few places for queries that wait, and without reuse of the agent's answers."""

from discoagent.doors import remote
from discoagent.doors.dns import waiting
from discoagent.doors.dns.__main__ import main

if __name__ == "__main__":
    waiting.WAITING_MAX = 3
    remote.SHARED_SECONDS_MAX = 0
    main()

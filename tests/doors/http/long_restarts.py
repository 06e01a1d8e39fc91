"""The HTTP door whose requests wait for the agent, however long it takes to restart."""

from discoagent.doors import follower
from discoagent.doors.http.__main__ import main

if __name__ == "__main__":
    follower.RESTART_SECONDS_MAX = 600
    main()

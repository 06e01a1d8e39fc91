"""The HTTP door as a user of its own, as its unit runs it: for tests that run as root."""

import os
from functools import partial

from discoagent.aio import AsyncDisco
from discoagent.doors import follower, program
from discoagent.doors.http import broadcasts, registrations
from discoagent.doors.http.__main__ import main
from tests.agent.users import load_all_modules
from tests.waiting import DEADLINE

DOOR = 4_100


def become_the_door():
    load_all_modules()  # this user may be unable to read where they are
    os.setgroups([int(it) for it in os.environ.get("DOOR_GROUP", "").split()])
    os.setgid(DOOR)
    os.setuid(DOOR)


if __name__ == "__main__":
    if seconds := os.environ.get("RESTART_SECONDS"):
        follower.RESTART_SECONDS_MAX = float(seconds)
        # An agent that has just started may be slow to answer.
        program.AsyncDisco = broadcasts.AsyncDisco = partial(AsyncDisco, timeout=DEADLINE)
    if seconds := os.environ.get("TIMEOUT_SECONDS"):
        program.AsyncDisco = partial(AsyncDisco, timeout=float(seconds))
    if "WITHOUT_SOCK_DIAG" in os.environ:
        registrations.uid_of_peer = lambda *_: None
    become_the_door()
    main()

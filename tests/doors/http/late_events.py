"""The HTTP door, which gets each change late, as on a busy host."""

import asyncio

from discoagent.doors import follower
from discoagent.doors.http import registrations
from discoagent.doors.http.__main__ import main

keeping = follower.keeping


async def keeping_late(*arguments):
    async for event in keeping(*arguments):
        await asyncio.sleep(0.1)
        yield event


if __name__ == "__main__":
    registrations.SHOWN_SECONDS = 0
    follower.keeping = keeping_late
    main()

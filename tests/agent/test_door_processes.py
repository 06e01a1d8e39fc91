"""The doors that an agent runs: their starts."""

import asyncio
import errno
import subprocess

import pytest

from discoagent.agent.door_processes import DoorStart


def test_a_door_that_cannot_be_started(monkeypatch: pytest.MonkeyPatch) -> None:
    """For example because no file descriptor is left: the agent tries again."""
    attempts = 0

    async def story() -> None:
        loop, again = asyncio.get_running_loop(), asyncio.Event()

        def fail(*_: object, **_options: object) -> None:
            nonlocal attempts
            attempts += 1
            if attempts > 2:  # each start also tries the group killer
                loop.call_soon_threadsafe(again.set)
            raise OSError(errno.EMFILE, "Too many open files")

        monkeypatch.setattr(subprocess, "Popen", fail)
        async with (
            DoorStart({"http": "127.0.0.1:0"}, None, ()).running("/nonexistent"),
            asyncio.timeout(5),
        ):
            await again.wait()

    asyncio.run(story())

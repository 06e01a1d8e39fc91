"""The calls of the doors for other datacenters, while no agent answers."""

import asyncio

import pytest

from discoagent.aio import AsyncDisco
from discoagent.doors import remote
from discoagent.doors.follower import Follower
from discoagent.doors.remote import Remotes
from discoagent.errors import AgentUnavailable
from tests.processes import DEADLINE


@pytest.fixture
def remotes(tmp_path):
    socket = str(tmp_path / "s")
    return Remotes(Follower(AsyncDisco(socket), max_stale=300, socket=socket))


def test_no_call_waits_for_an_agent_that_has_been_away_for_long(remotes, monkeypatch):
    monkeypatch.setattr(remote, "RESTART_SECONDS_MAX", 0.2)
    attempts = []

    async def call():
        attempts[-1] += 1
        return await remotes.disco.datacenters()

    async def ask_twice():
        for _ in range(2):
            attempts.append(0)
            with pytest.raises(AgentUnavailable):
                await asyncio.wait_for(remotes.over_restart(call), DEADLINE)

    asyncio.run(ask_twice())
    assert attempts[1] == 1

"""The calls of the doors for other datacenters, while no agent answers."""

import asyncio

import pytest

from discoagent.aio import AsyncDisco
from discoagent.doors import follower, remote
from discoagent.doors.follower import Follower
from discoagent.doors.remote import Remotes
from discoagent.errors import AgentUnavailable
from tests.waiting import DEADLINE


@pytest.fixture
def remotes(tmp_path):
    socket = str(tmp_path / "s")
    return Remotes(Follower(AsyncDisco(socket), max_stale=300, socket=socket))


def test_no_call_waits_for_an_agent_that_has_been_away_for_long(remotes, monkeypatch):
    monkeypatch.setattr(follower, "RESTART_SECONDS_MAX", 0.2)
    attempts = []

    async def call():
        attempts[-1] += 1
        return await remotes.disco.datacenters()

    async def ask_twice():
        for _ in range(2):
            attempts.append(0)
            with pytest.raises(AgentUnavailable):
                await asyncio.wait_for(remotes.in_turn("west", ["web"], call), DEADLINE)

    asyncio.run(ask_twice())
    assert attempts[1] == 1


def test_a_call_waits_at_a_limit_of_the_agent_only_if_asked_to(tmp_path, monkeypatch):
    monkeypatch.setattr(follower, "RESTART_SECONDS_MAX", DEADLINE)
    over_restart = Follower(AsyncDisco(str(tmp_path / "s")), max_stale=300).over_restart
    refusals = [AgentUnavailable("too many requests", kind="limit") for _ in range(2)]

    async def call():
        if refusals:
            raise refusals.pop()
        return "answer"

    with pytest.raises(AgentUnavailable):
        asyncio.run(over_restart(call))
    assert asyncio.run(over_restart(call, waits_at_limit=True)) == "answer"


def test_a_call_whose_callers_have_gone_before_its_turn_is_not_made(remotes):
    made, answered = [], asyncio.Event()

    async def slow_agent(names, _):
        made.append(names[0])
        await answered.wait()
        return []

    async def ask():
        remotes.disco.list_any_case = slow_agent
        first = [f"n{it}" for it in range(remote.NEW_VIEWS_MAX)]
        names = (*first, "gone", "shared", "shared")
        tasks = [asyncio.create_task(remotes.snapshot("west", [it])) for it in names]
        while made != first:
            await asyncio.sleep(0)
        for task in tasks[-3:-1]:
            task.cancel()
        await asyncio.wait(tasks[-3:-1])
        answered.set()
        await tasks[-1]
        assert made == [*first, "shared"]
        await remotes.snapshot("west", ["gone"])
        assert made[-1] == "gone"

    asyncio.run(asyncio.wait_for(ask(), DEADLINE))

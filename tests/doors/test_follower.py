"""The follower: what it holds, counts and wakes, against a real agent."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress

import pytest

from discoagent.aio import AsyncDisco
from discoagent.doors import follower as module
from discoagent.doors.follower import Follower
from discoagent.model.instance import Event, Member
from tests.agent.harness import AgentProcess, Cluster, scratch_directory, start_agent
from tests.doors.door import HttpDoor
from tests.waiting import DEADLINE, until, wait_until

Scenario = Callable[[Follower, AsyncDisco], Awaitable[None]]


@pytest.fixture(scope="module")
def agent() -> Iterator[AgentProcess]:
    """Return an agent that the tests share."""
    with scratch_directory() as directory, start_agent(directory) as agent:
        yield agent


def follow(socket: str, scenario: Scenario) -> None:
    """Run a scenario beside a follower that is synced."""

    async def run() -> None:
        async with AsyncDisco(socket) as disco, asyncio.timeout(DEADLINE):
            follower = Follower(disco, max_stale=300)
            running = asyncio.create_task(follower.run())
            await until(lambda: follower.current)
            await scenario(follower, disco)
            running.cancel()
            with suppress(asyncio.CancelledError):
                await running

    asyncio.run(run())


async def test_a_door_does_not_answer_before_it_knows_the_members(agent):
    """It would deny that a node exists."""
    released, events = asyncio.Event(), []

    class SlowMembers(AsyncDisco):
        async def members(self):
            await released.wait()
            return await super().members()

    async with SlowMembers(agent.socket, timeout=DEADLINE) as disco:
        follower = Follower(disco, max_stale=300)
        follower.subscribe(lambda event: events.append(event.kind))
        running = asyncio.create_task(follower.run())
        try:
            await until(lambda: "synced" in events and follower.status)
            assert not follower.current
            released.set()
            await until(lambda: follower.current)
        finally:
            running.cancel()
            await asyncio.wait([running])


def test_indexes(agent: AgentProcess) -> None:
    """Each service has the index of its last change, which its removal leaves."""

    async def scenario(follower: Follower, disco: AsyncDisco) -> None:
        begin = follower.service_index("one")
        one = await disco.register("one", port=1)
        added = await follower.wait_change("one", begin, DEADLINE)
        await disco.register("two", port=2)
        await until(lambda: bool(follower.instances("two")))
        assert begin < added == follower.service_index("one") < follower.index
        assert [it.name for it in follower.instances()] == ["one/one-1@a", "two/two-2@a"]

        await one.close()
        removed = await follower.wait_change("one", added, DEADLINE)
        assert removed > added
        assert (follower.instances("one"), follower.instance("one", "one-1", "a")) == ([], None)
        assert [it["service"] for it in follower.services()] == ["two"]

    follow(agent.socket, scenario)


def test_a_change_wakes_its_own_waiters(agent: AgentProcess) -> None:
    """Those of other services wait on; an index from elsewhere is answered immediately."""

    async def scenario(follower: Follower, disco: AsyncDisco) -> None:
        index = follower.service_index("mine")
        events: list[Event] = []
        end = follower.subscribe(events.append)
        waiting = [
            asyncio.create_task(follower.wait_change("mine", index, DEADLINE)) for _ in range(3)
        ]
        for port in range(1, 4):
            await disco.register("other", port=port)
        await until(lambda: len(events) == 3)
        end()
        assert not any(it.done() for it in waiting)

        await disco.register("mine", port=1)
        assert set(await asyncio.gather(*waiting)) == {follower.service_index("mine")}
        assert len(events) == 3
        assert follower.service_index("mine") > index
        for elsewhere in (index + 10**9, 0):
            found = await follower.wait_change("mine", elsewhere, DEADLINE)
            assert found == follower.service_index("mine")
        same = follower.service_index("mine")
        assert await follower.wait_change("mine", same, 0.01) == same
        assert follower._waiting == {}

    follow(agent.socket, scenario)


def test_memory_of_services_that_are_gone(
    agent: AgentProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It is bounded, and the index of a forgotten service does not fall."""
    monkeypatch.setattr(module, "GONE_MAX", 2)

    async def scenario(follower: Follower, disco: AsyncDisco) -> None:
        seen = {}
        for name in ("s1", "s2", "s3", "s4"):
            made = await disco.register(name, port=1)
            await until(lambda name=name: bool(follower.instances(name)))  # type: ignore[misc]
            await made.close()
            await until(lambda name=name: not follower.instances(name))  # type: ignore[misc]
            seen[name] = follower.service_index(name)
        assert len(follower._gone) == 2
        assert all(follower.service_index(name) >= index for name, index in seen.items())

    follow(agent.socket, scenario)


def test_the_state_of_a_node(tmp_path: object) -> None:
    """It is shown with the node's instances, and is no change."""
    with Cluster("a", "b") as cluster:

        async def scenario(follower: Follower, _: AsyncDisco) -> None:
            await until(lambda: len(follower.instances()) == 1)
            index = follower.service_index("web")
            assert cluster["b"].stop() == 0
            await until(lambda: follower.instances()[0].state == "restarting")
            assert follower.instances()[0].usable
            assert next(follower.services())["states"] == {"restarting": 1}
            assert follower.service_index("web") == index

        with cluster["b"].raw() as raw:
            raw.register("web", port=1, lifetime=["static"])
        follow(cluster["a"].socket, scenario)


def test_an_agent_that_stays_away() -> None:
    """The data of the follower get older, and are still used."""
    with scratch_directory() as directory, start_agent(directory) as agent:

        async def scenario(follower: Follower, _: AsyncDisco) -> None:
            assert follower.stale_ms == 0
            assert agent.stop() == 0
            await until(lambda: follower.stale_ms > 0)
            assert follower.current

        follow(agent.socket, scenario)


def test_answers_that_are_older_than_max_stale() -> None:
    """A door refuses them."""
    with (
        scratch_directory() as directory,
        start_agent(directory) as agent,
        HttpDoor(agent.socket, variables={"DISCOAGENT_HTTP__MAX_STALE": "100ms"}) as door,
    ):
        assert door.ask("/v1/services").status == 200
        assert agent.stop() == 0
        wait_until(lambda: door.ask("/v1/services").status == 503)


def test_the_instances_of_a_node() -> None:
    """Those of this node, of another one, and the names that differ only by case."""
    with Cluster("a", "b") as cluster:

        async def scenario(follower: Follower, disco: AsyncDisco) -> None:
            await disco.register("Web", port=2)
            await until(lambda: len(follower.instances()) == 2)
            assert [it.service for it in follower.own()] == ["Web"]
            assert [it.service for it in follower.of_node("b")] == ["web"]
            assert follower.spellings("WEB") == ["Web", "web"]

        with cluster["b"].raw() as raw:
            raw.register("web", port=1, lifetime=["static"])
        follow(cluster["a"].socket, scenario)


def test_a_death_changes_only_its_own_member(monkeypatch):
    follower = Follower(None, max_stale=300)
    follower._synced = True
    nodes = [Member(f"n{it}", 1, "", "alive", 2, 0, 0, "") for it in range(5)]
    follower._take_members(nodes)
    monkeypatch.delattr(Follower, "_take_members")  # its work grows with the cluster

    for unknown in ("a", "n25", "z"):
        follower._take_death(unknown)
    assert follower.members is nodes

    index = follower.index
    follower._take_death("n3")
    assert [it.state for it in follower.members] == ["alive"] * 3 + ["down", "alive"]
    assert ({it.state for it in nodes}, follower.index > index) == ({"alive"}, True)

    members, index = follower.members, follower.index
    follower._take_death("n3")  # for its next instance
    assert (follower.members is members, follower.index) == (True, index)


def test_other_tasks_run_between_the_batches_of_a_backlog(agent):
    async def scenario(follower, _):
        passes, taken_in = 0, []
        follower.subscribe(lambda _: taken_in.append(passes))
        with agent.raw() as raw:  # this blocks the loop, so the batches wait together
            watch = raw.watch("backlog")
            watch.present()
            for number in range(3):
                raw.register("backlog", id=str(number))
                next(watch)
            raw.ask("ping")
            while len(taken_in) < 3:
                passes += 1
                await asyncio.sleep(0)
        assert len(set(taken_in)) > 1

    follow(agent.socket, scenario)

"""The asyncio client alone: cancelled anywhere, in its loop, and beside thousands of other tasks.

Cancelled, it leaves nothing registered that has no handle, and no change of which the outcome is
not known. All other tests of the client are for both, with `tests/client/blocking.py`.
"""

import asyncio
import select
import socket
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable
from typing import Any

import pytest

from discoagent.aio import AsyncDisco
from discoagent.client._async import connection
from discoagent.errors import DiscoError, TimeoutExpired
from discoagent.model.instance import Event
from tests.agent.harness import AgentProcess
from tests.client.clock import Clock
from tests.client.specimens import row
from tests.client.stub import SHORT, Reply, Stub, friendly
from tests.leaks import keepers
from tests.waiting import DEADLINE, until, wait_until

type Story[T] = Callable[[AsyncDisco], Coroutine[Any, Any, T]]


def run[T](story: Coroutine[Any, Any, T]) -> T:
    """Run a story that ends, and see that it leaves no task behind."""

    async def whole() -> T:
        told = await asyncio.wait_for(story, 3 * DEADLINE)
        left = asyncio.all_tasks() - {asyncio.current_task()}
        assert left == set()
        return told

    return asyncio.run(whole())


def with_client[T](socket: str, story: Story[T], *, timeout: float = DEADLINE) -> T:
    """Run a story with a client of its own."""

    async def whole() -> T:
        async with AsyncDisco(socket, timeout=timeout) as disco:
            return await story(disco)

    return run(whole())


async def error_of(asked: Awaitable[object]) -> DiscoError:
    """Return what is raised in place of an answer."""
    with pytest.raises(DiscoError) as caught:
        await asked
    return caught.value


# -- cancelled -------------------------------------------------------------------------------------


class Slow:
    """Answers one operation when it is released, and not before."""

    def __init__(self, operation: str) -> None:
        self.released = threading.Event()
        self._operation = operation

    def __call__(self, operation: str, number: int, arguments: dict[str, Any]) -> Iterable[Reply]:
        if operation == self._operation:
            assert self.released.wait(DEADLINE)
        if operation == "update":
            return [(number, 0, {"row": row(id="w", port=5)})]
        return friendly(operation, number, arguments)


async def cancelled_on_the_way(stub: Stub, asked: Coroutine[Any, Any, Any], operation: str) -> None:
    """Cancel what is asked when the agent has it."""
    asking = asyncio.create_task(asked)
    await asyncio.to_thread(stub.wait_for, operation)
    asking.cancel()
    await asyncio.wait({asking})
    assert asking.cancelled()


def test_closing_waits_for_what_is_on_its_way(path: str) -> None:
    slow = Slow("register")

    async def story(disco: AsyncDisco) -> None:
        await cancelled_on_the_way(stub, disco.register("web", id="w"), "register")
        closing = asyncio.create_task(disco.close())
        await asyncio.sleep(0)
        slow.released.set()
        await closing

        assert ended(stub) == ["web/w@a"]

    with Stub(path, slow) as stub:
        with_client(path, story)


def test_a_change_is_known_when_the_agent_has_made_it(path: str) -> None:
    """A restarted agent gets the registration with it."""
    slow = Slow("update")

    async def story(disco: AsyncDisco) -> None:
        held = await disco.register("web", id="w")
        await cancelled_on_the_way(stub, held.update(port=5), "update")
        assert held.instance.port == 80

        slow.released.set()

        async def known() -> bool:
            return held.instance.port == 5

        assert await until(known)

    with Stub(path, slow) as stub:
        with_client(path, story)


def test_a_query_is_forgotten(path: str) -> None:
    slow = Slow("ping")

    async def story(disco: AsyncDisco) -> None:
        await cancelled_on_the_way(stub, disco.ping(), "ping")
        slow.released.set()
        assert (await disco.ping())["node"] == "a"
        connection = await disco._pool.connect()
        assert (connection._waiting, connection._connection.session._open) == ({}, {})

    with Stub(path, slow) as stub:
        with_client(path, story)


def ended(stub: Stub) -> list[str]:
    """Return the ids that the agent was asked to deregister."""
    return [arguments["id"] for name, arguments in stub.seen if name == "deregister"]


def test_closing_that_is_cancelled_leaves_it_to_a_thread(path: str) -> None:
    def handler(operation: str, number: int, arguments: dict[str, Any]) -> Iterable[Reply]:
        return [] if operation == "deregister" else friendly(operation, number, arguments)

    async def story(stub: Stub) -> None:
        disco = AsyncDisco(path, timeout=60)
        await disco.register("web", id="w")
        closing = asyncio.create_task(disco.close())
        await asyncio.to_thread(stub.wait_for, "deregister")
        closing.cancel()
        await asyncio.wait({closing})

    before = keepers()
    with Stub(path, handler) as stub:
        run(story(stub))
    with Stub(path, friendly) as back:
        back.wait_for("deregister")
        wait_until(lambda: keepers() <= before)


# -- watches ---------------------------------------------------------------------------------------


async def kinds(events: AsyncIterator[Any], count: int) -> list[str]:
    """Return the kinds of the next events."""
    return [(await anext(events)).kind for _ in range(count)]


def test_one_that_is_cancelled_while_it_waits_loses_nothing(agent: AgentProcess) -> None:
    """Each event is shown once, however often the reader gives up waiting."""

    async def story(disco: AsyncDisco) -> None:
        watch = await disco.watch("patience")
        assert await kinds(watch, 1) == ["synced"]

        async def write() -> None:
            for number in range(100):
                await disco.register("patience", id=str(number))

        writing = asyncio.create_task(write())
        seen: list[Event] = []
        given_up = 0
        while len(seen) < 100:
            reading = asyncio.ensure_future(anext(watch))
            await asyncio.sleep(0)
            reading.cancel()
            await asyncio.wait({reading})
            given_up += reading.cancelled()
            found = await watch.poll(0.0) if reading.cancelled() else reading.result()
            seen += [found] if found is not None else []
        await writing

        assert [it.instance and it.instance.id for it in seen] == [str(n) for n in range(100)]
        assert given_up > 0

    with_client(agent.socket, story)


def test_a_reader_at_a_time(agent: AgentProcess) -> None:
    """Two tasks that iterate over one watch share its events."""

    async def story(disco: AsyncDisco) -> None:
        watch = await disco.watch("shared")
        assert await kinds(watch, 1) == ["synced"]
        readers = [asyncio.ensure_future(anext(watch)) for _ in range(3)]
        for number in range(3):
            await disco.register("shared", id=str(number))

        seen = [event.instance.id for event in await asyncio.gather(*readers) if event.instance]
        assert sorted(seen) == ["0", "1", "2"]

    with_client(agent.socket, story)


# -- loops, processes and many at a time -----------------------------------------------------------


def test_thousands_at_a_time_are_answered(agent: AgentProcess) -> None:
    """More than are asked at once."""

    async def story(disco: AsyncDisco) -> None:
        pings = await asyncio.gather(*(disco.ping() for _ in range(2_000)))
        assert {it["node"] for it in pings} == {"a"}

    with_client(agent.socket, story)


def test_a_second_open_loop_is_refused(agent: AgentProcess) -> None:
    disco = AsyncDisco(agent.socket, timeout=DEADLINE)
    with asyncio.Runner() as first:
        first.run(disco.ping())

        error = run(error_of(disco.ping()))
        first.run(disco.close())

    assert error.kind == "loop"


def test_a_listener_that_accepts_nothing_is_a_timeout_and_blocks_no_task(
    path: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = Clock()
    monkeypatch.setattr(connection, "time", clock)
    with socket.socket(socket.AF_UNIX) as listener, socket.socket(socket.AF_UNIX) as full:
        listener.bind(path)
        listener.listen(0)
        full.connect(path)

        async def story(disco: AsyncDisco) -> None:
            asking = asyncio.ensure_future(error_of(disco.ping()))
            for _ in range(5):
                await asyncio.sleep(0)
            assert not asking.done()
            clock.offset = DEADLINE
            assert isinstance(await asking, TimeoutExpired)

        with_client(path, story)


@pytest.mark.parametrize(
    ("prepare", "ask"),
    [
        (AsyncDisco.ping, lambda disco: disco.ping()),
        (AsyncDisco.ping, lambda disco: anext(disco.watch("none"))),
        (lambda disco: disco.register("early"), lambda disco: disco.register("late", port=80)),
    ],
    ids=["query", "watch", "change"],
)
def test_an_answer_counts_that_came_while_the_loop_was_busy(agent, prepare, ask):
    """A change has its greeting beforehand, as both would share one timeout."""

    async def story(disco):
        await prepare(disco)
        pool = disco._pool
        pool.timeout = SHORT
        asking = asyncio.ensure_future(ask(disco))
        while not pool._connection._waiting and not asking.done():
            await asyncio.sleep(0)
        assert select.select([pool._connection._connection.descriptor], [], [], DEADLINE)[0]
        time.sleep(SHORT)
        pool.timeout = DEADLINE  # for the requests that follow
        return await asking

    assert with_client(agent.socket, story)

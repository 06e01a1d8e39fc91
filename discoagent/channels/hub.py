"""What all sockets of a server share: the client of the agent, and the watches."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Collection, Coroutine
from contextlib import asynccontextmanager, suppress
from typing import Any

from discoagent.aio import AsyncDisco, AsyncTrack
from discoagent.channels.faults import Faults
from discoagent.channels.topics import CLOSED, Topic
from discoagent.channels.turns import Turns
from discoagent.errors import AgentUnavailable, DiscoError

AGENT_WAIT_SECONDS = 10.0  # of a request, for an agent that is away
CALLS_AT_ONCE = 64  # further ones wait here, where their client's timeout does not run yet
CLIENT_TIMEOUT_SECONDS = 300.0
CLIENT_CLOSE_SECONDS = 2.0


def patient_client(socket: str | None = None) -> AsyncDisco:
    """Return a client for a hub.

    A stalled agent still makes a `track` that has timed out, and then nobody knows its ref. So
    requests are cancelled instead: the client goes on waiting, and removes what comes too late.
    """
    return AsyncDisco(socket, timeout=CLIENT_TIMEOUT_SECONDS)


async def close_client(disco: AsyncDisco) -> None:
    """Close such a client. If the agent is slow, a thread of the client removes the last metas."""
    with suppress(TimeoutError):
        async with asyncio.timeout(CLIENT_CLOSE_SECONDS):
            await disco.close()


@asynccontextmanager
async def waiting_for_agent() -> AsyncIterator[None]:
    """Cancel the block when it has waited too long. Raises AgentUnavailable."""
    try:
        async with asyncio.timeout(AGENT_WAIT_SECONDS):
            yield
    except TimeoutError:
        raise AgentUnavailable(
            f"the agent did not answer within {AGENT_WAIT_SECONDS:g} s"
        ) from None


class Hub:
    """The topics that have channels, and the work that must outlast a socket."""

    def __init__(self, disco: AsyncDisco, faults: Faults | None = None) -> None:
        """`faults`: for a server that has several hubs, at once or in turn."""
        self.disco = disco
        # With `require=False`, the client returns a handle before the agent has the meta.
        self.has_drafts = not disco._pool.require  # noqa: SLF001 - not for the users of the library
        self.faults = faults or Faults()
        self.calls = asyncio.Semaphore(CALLS_AT_ONCE)
        self.turns = Turns()
        self._topics: dict[str, Topic] = {}
        self._watching: dict[Topic, asyncio.Task[None]] = {}
        self._users = Counter[Topic]()
        self._tasks: set[asyncio.Task[None]] = set()

    def acquire(self, name: str) -> Topic:
        """Return a topic, which is watched until each user has released it."""
        topic = self._topics.get(name)
        if topic is None or topic.error is not None:
            topic = self._topics[name] = Topic(self.disco, name)
            self._watching[topic] = self._start(topic.run(self.faults))
        self._users[topic] += 1
        return topic

    def release(self, topic: Topic) -> None:
        """Undo one `acquire`."""
        self._users[topic] -= 1
        if not self._users[topic]:
            del self._users[topic]
            self._watching.pop(topic).cancel()
            if self._topics.get(topic.name) is topic:
                del self._topics[topic.name]

    def untrack(self, tracks: Collection[AsyncTrack]) -> asyncio.Task[None] | None:
        """Remove metas in a task of their own, which the end of a socket does not cancel."""
        return self._start(self._untrack(tracks)) if tracks else None

    async def _untrack(self, tracks: Collection[AsyncTrack]) -> None:
        waiting = iter(tracks)

        async def work() -> None:
            for track in waiting:
                async with self.calls:
                    try:
                        await track.close()  # if the agent is away, the client does it later
                    except DiscoError as error:
                        if error.kind != CLOSED:  # a closed client removes all its metas
                            self.faults.meta_left(error)

        await asyncio.gather(*(work() for _ in range(min(len(tracks), CALLS_AT_ONCE))))

    def _start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

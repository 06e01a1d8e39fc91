"""The client library for asyncio: `AsyncDisco`, with the names of `Disco`.

    import asyncio
    from discoagent.aio import AsyncDisco

    async def main():
        async with AsyncDisco() as disco:
            web = await disco.register("web", port=8080, tags=["v2"])
            print(await disco.list("db"))
            async for event in disco.watch("db"):
                print(event.kind, event.instance)

    asyncio.run(main())

The methods raise what those of `Disco` raise. Iterate over a watch directly, or `await` it first to
make sure that the agent answers. A client belongs to one event loop, in which any task may use it,
but no other thread. The child of a fork needs a new event loop.

**Cancelling** is safe everywhere. A cancelled query is dropped. A cancelled change is completed in
the background; what it registers is deregistered again, because its handle is lost. A watch
loses no event.
"""

from discoagent.client import library  # noqa: F401 - loaded now, so that no call reads our files
from discoagent.client._async import polling, resolver  # noqa: F401
from discoagent.client._async.client import AsyncDisco
from discoagent.client._async.handles import AsyncRegistration, AsyncTrack
from discoagent.client._async.watch import (
    AsyncKeyWatch,
    AsyncListener,
    AsyncMixedWatch,
    AsyncPresenceWatch,
    AsyncWatch,
)

__all__ = [
    "AsyncDisco",
    "AsyncKeyWatch",
    "AsyncListener",
    "AsyncMixedWatch",
    "AsyncPresenceWatch",
    "AsyncRegistration",
    "AsyncTrack",
    "AsyncWatch",
]

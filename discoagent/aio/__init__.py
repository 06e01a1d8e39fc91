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

The names below are imported when they are first used (PEP 562).
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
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


if not TYPE_CHECKING:  # a type checker would accept every name of this module

    def __getattr__(name: str) -> object:
        """Import a public name from its home at first use."""
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from importlib import import_module

        # All at once: an import at the first registration or watch would hold up the event loop.
        homes = [
            import_module(f"discoagent.client._async.{it}") for it in ("client", "handles", "watch")
        ]
        return next(getattr(home, name) for home in homes if hasattr(home, name))

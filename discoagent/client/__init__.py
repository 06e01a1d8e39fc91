"""The client library.

    with Disco() as disco:
        web = disco.register("web", port=8080, tags=["v2"])
        for instance in disco.list("db"): ...
        alice = disco.track("room:1", "alice", {"device": "tv"})
        disco.presence("room:1")

A method that asks the agent raises a `DiscoError` (see `errors.py`): AgentUnavailable at once if no
agent listens, TimeoutExpired if one listens and does not answer. `discoagent.aio` has the same for
asyncio. `README.md` in this folder explains the source.

The first use of a name below loads the whole blocking library (PEP 562).
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from discoagent.client._sync.client import Disco
    from discoagent.client._sync.handles import Registration, Track
    from discoagent.client._sync.watch import (
        KeyWatch,
        Listener,
        MixedWatch,
        PresenceWatch,
        Watch,
        WatchBase,
    )
    from discoagent.client.calls import Diagnosis, LogLine
    from discoagent.client.specs import Spec

__all__ = [
    "Diagnosis",
    "Disco",
    "KeyWatch",
    "Listener",
    "LogLine",
    "MixedWatch",
    "PresenceWatch",
    "Registration",
    "Spec",
    "Track",
    "Watch",
    "WatchBase",
]

_HOMES = {
    "Disco": "discoagent.client._sync.client",
    "Spec": "discoagent.client.specs",
    **dict.fromkeys(("Registration", "Track"), "discoagent.client._sync.handles"),
    **dict.fromkeys(("Diagnosis", "LogLine"), "discoagent.client.calls"),
}


if not TYPE_CHECKING:  # a type checker would accept every name of this module

    def __getattr__(name: str) -> object:
        """Import a public name from its home at first use."""
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from importlib import import_module

        import discoagent.client.library  # noqa: F401 - a statement, so that PyInstaller finds it

        return getattr(import_module(_HOMES.get(name, "discoagent.client._sync.watch")), name)

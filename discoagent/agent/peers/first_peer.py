"""Whether this agent has joined the hosts that `join` names, for the waits on other nodes.

Without a peer, "all nodes have it" would be true of a host that no other one can see.
"""

import asyncio
from collections.abc import Callable

from discoagent.agent.context import Context
from discoagent.agent.peers.discovery import Discovery

POLL_SECONDS = 0.1


class FirstPeer:
    """Waits for the first peer, and explains its absence."""

    def __init__(self, context: Context, discovery: Discovery) -> None:
        self._context, self._discovery = context, discovery

    def why_missing(self) -> str | None:
        """Return why no peer was reached; None if one was, or if `join` names no other host."""
        if not self._discovery.has_joined_nobody():
            return None
        return self._discovery.last_refusal or "no agent has answered at the addresses from `join`"

    def wait(
        self, seconds: float, is_client_waiting: Callable[[], bool], then: Callable[[], None]
    ) -> None:
        """Call `then` once the agent is ready and lacks no first peer, or after `seconds`."""
        now = self._context.driver.now
        deadline = now() + seconds

        async def poll() -> None:
            while (left := deadline - now()) > 0 and is_client_waiting():
                if self._context.readiness.ready and not self._discovery.has_joined_nobody():
                    break
                await asyncio.sleep(min(POLL_SECONDS, left))
            then()

        self._context.lifecycle.spawn(poll(), eager_start=True)

"""Whether this agent has joined the hosts that `join` names, for the waits on other nodes.

Without a peer, "all nodes have it" would be true of a host that no other one can see. Hosts from
one outdated template accept each other, so a peer is not enough: with its peers, a new agent must
outnumber the seeds that refuse it. Once it has done so for a while, later refusals are the fault
of other hosts.
"""

import asyncio
from collections.abc import Callable

from discoagent.agent.context import Context
from discoagent.agent.join.sources import Sources
from discoagent.agent.peers.discovery import Discovery

POLL_SECONDS = 0.1
ANSWER_SECONDS = 5.0  # for a new seed to accept or refuse this agent
ESTABLISHED_AFTER = 60.0  # seconds in the majority; longer than a command of `join` may run


class FirstPeer:
    """Waits until the agent has joined its cluster, and explains why it has not."""

    def __init__(
        self, context: Context, discovery: Discovery, get_sources: Callable[[], Sources | None]
    ) -> None:
        self._context, self._discovery, self._get_sources = context, discovery, get_sources
        self._driver = context.driver
        self._in_majority_since: float | None = None
        self._is_established = False

    def tick(self) -> None:
        """Note whether the agent has been in the majority for long enough."""
        if self._is_established:
            return
        if not self._driver.present_peers() or self.why_missing():
            self._in_majority_since = None
        elif self._in_majority_since is None:
            self._in_majority_since = self._driver.now()
        else:
            self._is_established = self._driver.now() - self._in_majority_since >= ESTABLISHED_AFTER

    def why_missing(self) -> str | None:
        """Return why the agent has not joined; None if it has, or `join` names no other host."""
        if self._is_established:
            return None
        if self._discovery.has_joined_nobody():
            return self._discovery.last_refusal or self._why_unanswered()
        refusals, reached = self._discovery.refusals_by_seeds(), len(self._driver.present_peers())
        if len(refusals) <= reached:
            return None
        return (
            f"more hosts of `join` refuse it ({len(refusals)}) than it has peers ({reached}): "
            f"{refusals[0]}"
        )

    def _why_unanswered(self) -> str:
        sources = self._get_sources()
        for report in sources.reports() if sources else ():
            if report["error"]:
                return f"{report['source']}: {report['error']}"
        return "no agent has answered at the addresses from `join`"

    def _may_yet_be_outnumbered(self) -> bool:
        """Return whether enough refusals may be in flight; a Welcome can arrive before them."""
        if self._is_established:
            return False
        if (sources := self._get_sources()) and sources.is_starting():
            return True
        are_seeds_new = self._driver.now() < self._discovery.seeds_changed_at + ANSWER_SECONDS
        peers = len(self._driver.present_peers())
        return are_seeds_new and len(self._discovery.unreached_seeds()) > peers

    def wait(
        self, seconds: float, is_client_waiting: Callable[[], bool], then: Callable[[], None]
    ) -> None:
        """Call `then` once the agent is ready and has joined, or after `seconds`.

        Late refusals get at most half of that time, so that `then` can still ask the peers.
        """
        now = self._driver.now
        deadline = now() + seconds

        async def poll() -> None:
            while (left := deadline - now()) > 0 and is_client_waiting():
                has_joined = self._context.readiness.ready and not self.why_missing()
                if has_joined and not (left > seconds / 2 and self._may_yet_be_outnumbered()):
                    break
                await asyncio.sleep(min(POLL_SECONDS, left))
            then()

        self._context.lifecycle.spawn(poll(), eager_start=True)

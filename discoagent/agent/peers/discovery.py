"""Discovery: contacts the seeds, and decides when the agent is ready.

An agent becomes ready early. Then it *catches up* with its previous incarnation: its former peers
are known again, and the entries of all nodes have arrived. Entries that are still missing then are
gone.
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Iterable, Mapping

from discoagent.agent.driver import Driver
from discoagent.agent.local_api import operations
from discoagent.agent.local_api.replies import ALONE_AFTER, Readiness
from discoagent.agent.peers.known_peers import last_present
from discoagent.agent.peers.seeds import NOT_OF_US, WELCOME_ROUND_TRIPS, JoinOutcome, Joins, Seeds
from discoagent.core.effects import Greeted, HelloRefused
from discoagent.core.greeter import GREETING_TIMEOUT
from discoagent.errors import DiscoError
from discoagent.store.rows import KnownPeer

LATE = 1.0  # seconds added for nodes that started at the same time
LOOK_AGAIN = 1.0  # seconds between two checks of missing former peers
MOVED_REPEAT = 1.0  # seconds between two first Hellos after a change of address
ALONE_AFTER_MAX = 16.0  # seconds of waiting for the first Welcome, however far the peers are

_log = logging.getLogger("discoagent")


class Discovery:
    """Contacts the seeds repeatedly, and sets `readiness`.

    The agent waits for missing former peers until `down_after` or `settle_after` after the start,
    and no longer if they are down. If the host of a missing peer is up, its agent may be starting;
    and a known node may not be settled yet. In these cases the agent waits up to `restart_grace`.
    """

    def __init__(
        self,
        *,
        loop: asyncio.AbstractEventLoop,
        driver: Driver,
        readiness: Readiness,
        former: Collection[KnownPeer],
        ready_line: str,
        caught_up: Callable[[], None],
        accepted: Callable[[str], bool] = lambda _: False,
        host_answered: Callable[[str], bool] = lambda _: False,
        round_trips: Callable[[], Mapping[str, float]] = dict,
        has_ended: Callable[[], bool] = lambda: False,
    ) -> None:
        """`former` are the peers of the previous incarnation; `ready_line` is logged when ready.

        `caught_up` is called once. `accepted`: see `Seeds`. `host_answered`: see `KnownPeers`.
        `round_trips`: see `Joins`. `has_ended` returns whether this incarnation has ended.
        """
        self._loop = loop
        self._driver = driver
        self._replica = driver.replica
        self._missed = last_present(former)
        self._accepted = accepted
        self._host_answered = host_answered
        self._round_trips = round_trips
        self._has_ended = has_ended
        self._caught_up = caught_up
        self._catching_up: asyncio.TimerHandle | None = None
        self._is_caught_up = False
        self._now = driver.now
        self._ready_line = ready_line
        self._alone: asyncio.TimerHandle | None = None
        self._seeds = Seeds(driver.greet, driver.replica.reached, driver.seed_unreachable, accepted)
        self._is_unanswered = False  # it became ready without a Welcome, and still has none
        self._configured: tuple[str, ...] = ()
        self._found: tuple[str, ...] = ()
        self._tried: tuple[str, ...] = ()
        self._joins = Joins(driver.join, round_trips)
        self.readiness = readiness
        self.readiness.awaits_peers = bool(self._missed)

    def use(self, seeds: Iterable[str], sources: Iterable[str] = ()) -> None:
        """Contact these seeds from now on. `sources` name those of `join`."""
        self._configured = tuple(seeds)
        former = self._missed.values()
        self._tried = tuple(dict.fromkeys((*sources, *self._configured, *former)))
        before = self._seeds.addresses
        self._seeds.use(self._configured, self._found)
        self._driver.log.use_seeds(before, self._seeds.addresses)

    def found(self, seeds: Iterable[str]) -> None:
        """Contact these seeds, which the sources have found, instead of those found before."""
        if (found := tuple(seeds)) != self._found:
            self._found = found
            self._seeds.use(self._configured, found)

    async def run(self) -> None:
        """Contact the seeds until cancelled. Without seeds and former peers, be ready at once."""
        timing = self._replica.timing
        patience = max(timing.down_after, timing.settle_after) + LATE
        grace = self._now() + max(patience, timing.restart_grace)
        self._catching_up = self._loop.call_later(patience, self._lose_patience, grace)
        if self._tried:
            self._alone = self._loop.call_later(ALONE_AFTER, self._await_welcome, ALONE_AFTER)
        else:
            self._be_ready()
        await self._seeds.run()

    async def announce_move(self) -> None:
        """Repeat the first Hellos until the agent is ready.

        Peers accept a new address only once the former one is suspect. The regular repetition may
        come after `down_after`, when they have removed this node's instances.
        """
        while not self.readiness.ready:
            await asyncio.sleep(MOVED_REPEAT)
            self._driver.repeat_first_hellos()

    def close(self) -> None:
        """Stop all timers."""
        for timer in (self._alone, self._catching_up):
            if timer is not None:
                timer.cancel()
        self.readiness.close()

    def greeted(self, effect: Greeted) -> None:
        """Process a Welcome."""
        self._seeds.greeted(effect)
        self._joins.greeted(effect)
        self._is_unanswered = self.readiness.alone = False

    def peers_changed(self) -> None:
        """Process a change of a node's state. A peer may be present by its own Hello."""
        if self._is_unanswered:
            self.readiness.alone = not self._driver.present_peers()

    def is_seed(self, endpoint: str) -> bool:
        """Return whether `join` leads to this endpoint."""
        return endpoint in self._seeds

    def refused(self, effect: HelloRefused) -> None:
        """Process a refused Hello."""
        if not effect.by_us:
            self._joins.refused(effect)

    def key_refused(self, endpoint: str, text: str) -> None:
        """Process that the agent at an endpoint and this one have different keys."""
        self._joins.failed(endpoint, text, NOT_OF_US)

    def update_readiness(self) -> bool:
        """Become ready if the first sync is complete; return True once ready and caught up."""
        if not self.readiness.ready and self._replica.ready:
            self._be_ready()
        if self._catching_up is not None and self._knows_all():
            self._be_caught_up()
        return self._is_caught_up and self.readiness.ready

    def awaited(self) -> set[str]:
        """Return the endpoints of the former peers for which the agent still waits."""
        return set() if self._is_caught_up else {self._missed[node] for node in self._unknown()}

    def _knows_all(self) -> bool:
        if not (self.readiness.ready and self._replica.settled):
            return False
        return not self._unknown()

    def _unknown(self) -> set[str]:
        """Return the peers of the previous incarnation that are not known again."""
        others = self._missed.keys() - {self._replica.id.node}
        return {node for node in others if self._replica.peer(node) is None}

    def _lose_patience(self, grace: float) -> None:
        """Stop catching up, unless missing peers may still return; wait at most until `grace`."""
        living = any(
            self._seeds.host_answered(it) or self._host_answered(it) for it in self.awaited()
        )
        if self._now() < grace and (living or not self._replica.settled):
            self._catching_up = self._loop.call_later(LOOK_AGAIN, self._lose_patience, grace)
        else:
            self._be_caught_up()

    def _be_caught_up(self) -> None:
        if self._catching_up is not None:
            self._catching_up.cancel()
            self._catching_up = None
            self._is_caught_up = True
            self.readiness.awaits_peers = False
            self._caught_up()

    async def join(self, call: operations.JoinCall, answer: Callable[[JoinOutcome], None]) -> None:
        """Contact these nodes, and call `answer` with the outcome."""
        try:
            answer(await self._joins.join(call.addresses, call.wait_ms))
        except DiscoError as error:
            answer(error)

    def _be_ready(self) -> None:
        if self._has_ended():  # its socket is about to close, so clients must not start now
            return
        if self._alone is not None:
            self._alone.cancel()
        self.readiness.open()
        _log.info("%s", self._ready_line)

    def _await_welcome(self, waited: float) -> None:
        """Serve alone, unless a peer that has accepted a connection may still answer."""
        if self._seeds.reached or self.readiness.ready:
            return
        farthest = max(self._round_trips().values(), default=0.0)
        needed = min(ALONE_AFTER + WELCOME_ROUND_TRIPS * farthest, ALONE_AFTER_MAX)
        if any(map(self._accepted, self._missed.values())):
            # A peer ignores a Hello from a new address until the former one is suspect there.
            # It then answers the next repetition.
            needed += self._replica.timing.suspect_after + GREETING_TIMEOUT
        if needed > waited:
            self._alone = self._loop.call_later(needed - waited, self._await_welcome, needed)
        else:
            self._serve_alone(waited)

    def _serve_alone(self, waited: float) -> None:
        self._is_unanswered = True
        self.peers_changed()
        if self.readiness.alone:
            _log.warning(
                "no peer was reached in %g s (tried %s): serving alone, and retrying",
                round(waited, 1),
                ", ".join(self._tried),
            )
        self._be_ready()

"""The federation's driver: its clock and ticks, its two kinds of sockets, and those who wait."""

import asyncio
import secrets
import time
from collections import Counter
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from discoagent.agent.driver import Driver, PushPace
from discoagent.agent.events.watches import Watches
from discoagent.agent.local_api.replies import Readiness
from discoagent.agent.peers.payload_validation import check_cause, check_entries, check_host
from discoagent.agent.remote.trouble_log import TroubleLog
from discoagent.agent.remote.wan import Wan
from discoagent.config.datacenters import GatewaySettings, RemoteSettings
from discoagent.core.effects import Answer, EntryEvent, PollReceived, Send
from discoagent.core.messages import PackedAsk, PackedTell
from discoagent.core.timing import TICK
from discoagent.datacenters import codec
from discoagent.datacenters.federation import (
    AskGateway,
    AskRemote,
    Effect,
    Federation,
    TellAgent,
    TellRemote,
    TooLarge,
)
from discoagent.datacenters.gateway import Role
from discoagent.datacenters.importer import Changed
from discoagent.datacenters.messages import Tell
from discoagent.errors import InvalidRequest
from discoagent.mesh.screening import Screen
from discoagent.wire.fields import WireError

FLUSH_SHARE = 0.25  # of the time, at most: changes that come faster are sent together
FLUSH_BURST = 0.05  # seconds of flushes that need not wait
FLUSH_SECONDS_MIN = 0.000_5  # so that Asks leave most of a gateway's `node_messages` to deltas
FLUSH_SECONDS_MAX = 0.003  # before other work gets a turn
WAITING_MAX = 4_096


class Waiter(NamedTuple):
    """A request that goes on once `ready` returns true for the time."""

    ready: Callable[[float], bool]
    then: Callable[[], None]


class FederationDriver:
    """Drives the federation of one incarnation. It has no timer while nothing is wanted."""

    def __init__(
        self,
        datacenter: str,
        *,
        driver: Driver,
        readiness: Readiness,
        watches: Watches,
        at_once: Callable[[Callable[[Any], None], Any], None],
        counters: Counter[tuple[str, ...]],
        screen: Screen,
    ) -> None:
        """Call `configure`, and then `start`."""
        self.federation = Federation(driver.replica, datacenter, secrets.randbits(52), counters)
        self.replica = driver.replica
        self.now = driver.now
        self.settings = RemoteSettings()
        self.troubles = TroubleLog(self.federation, self.now)
        self._driver = driver
        self._readiness = readiness
        self._watches = watches
        self._at_once = at_once
        self._counters = counters
        self._screen = screen
        self._loop = asyncio.get_running_loop()
        self._wan: Wan | None = None
        self._waiting: list[Waiter] = []
        self._pace = PushPace(FLUSH_SHARE, FLUSH_BURST)
        self._ticker: asyncio.TimerHandle | None = None
        self._flusher: asyncio.Handle | None = None
        self._worker: asyncio.Handle | None = None
        self._closed = False

    def configure(self, settings: RemoteSettings, gateway: GatewaySettings | None) -> None:
        """Apply the settings. Raises DiscoError if the WAN's port or keys are not available."""
        role = None
        if gateway is None:
            self._close_wan()
        else:
            wan = self._opened(gateway)
            remotes = {it.name: it.addresses for it in gateway.remote}
            role = Role(gateway.export, gateway.export_topics, remotes, wan.error)
        self.settings = settings
        self.federation.configure(settings.stale_after, settings.hide_after, role, self.now())
        self.wake()

    def start(self) -> None:
        """Follow the replica."""
        self._driver.publish_to(self._follow)
        self._driver.on(PollReceived, self._polled)

    def close(self) -> None:
        """Stop, and drop the requests that wait."""
        self._closed = True
        for handle in (self._ticker, self._flusher, self._worker):
            if handle is not None:
                handle.cancel()
        self._waiting.clear()
        self.troubles.close()
        self._close_wan()

    # ---- for requests

    def wake(self) -> None:
        """Act on a view or the directory that is wanted now."""
        if self._ticker is None and not self._closed:
            self.federation.find_gateways(self.now())
            self._ticker = self._loop.call_later(TICK, self._tick)
        self._flush_soon()

    def wait(self, ready: Callable[[float], bool], then: Callable[[], None]) -> None:
        """Call `then` now or later, once `ready`. Raises InvalidRequest if too many wait."""
        self.wake()
        if ready(self.now()):
            then()
        elif len(self._waiting) < WAITING_MAX:
            self._waiting.append(Waiter(ready, then))
        else:
            text = f"dc: {WAITING_MAX} requests wait for other datacenters; try again"
            self.troubles.too_many_requests(WAITING_MAX)
            raise InvalidRequest(text, kind="limit", field="dc")

    def _continue(self) -> None:
        now = self.now()
        waiting, self._waiting = self._waiting, []
        for waiter in waiting:
            if waiter.ready(now):
                waiter.then()
            else:
                self._waiting.append(waiter)

    # ---- what arrives

    def _follow(self, events: list[EntryEvent]) -> None:
        if self._wan is not None:
            self.federation.follow(events, self.now())
            self._flush_soon()

    def _polled(self, effect: PollReceived) -> None:
        frame, sender = effect.message.frame, effect.sender
        try:
            if type(effect.message) is PackedAsk:
                if not self.federation.asked_by_agent(sender, codec.decode_ask(frame), self.now()):
                    self.troubles.no_room_for_ask(sender.node)
            else:
                changed = self.federation.told_by_gateway(sender.node, _valid(frame), self.now())
                self._at_once(self._run, changed)
        except WireError as error:
            self._counters[("mesh", error.reason)] += 1
            self._driver.log.nonsense("gateway's", sender.node, error)
        self._flush_soon(force=bool(self._waiting))

    def _asked_on_wan(self, asker: bytes, frame: bytes) -> None:
        if not self.federation.asked_by_remote(asker, codec.decode_ask(frame), self.now()):
            self.troubles.no_room_for_ask("another datacenter")
        self._flush_soon()

    def _told_on_wan(self, datacenter: str, address: str, frame: bytes) -> None:
        self._run(self.federation.told_by_remote(datacenter, address, _valid(frame), self.now()))
        self._flush_soon()

    def _link_up(self, datacenter: str, address: str) -> None:
        self.federation.link_up(datacenter, address)
        self._flush_soon()

    def _opened(self, settings: GatewaySettings) -> Wan:
        if self._wan is not None:
            self._wan.reconfigure(settings)
            return self._wan
        self._wan = Wan(
            settings,
            on_ask=self._asked_on_wan,
            on_tell=self._told_on_wan,
            on_link=self._link_up,
            screen=self._screen,
        )
        return self._wan

    def _close_wan(self) -> None:
        if self._wan is not None:
            self._wan.close()
            self._wan = None

    # ---- turns

    def _tick(self) -> None:
        now = self.now()
        ready = self._readiness.ready and not self._readiness.awaits_peers
        self._run(self.federation.tick(now, ready=ready))
        self._continue()
        if self._wan is not None:
            for what, number in self._wan.counters.items():
                self._counters[what] = number
        idle = self.federation.idle(now) and not self._waiting
        self.troubles.check(now, at_once=idle)
        self._ticker = None if idle else self._loop.call_later(TICK, self._tick)
        self._flush_soon()

    def _work(self) -> None:
        self._worker = None
        self._run(self.federation.work(self.now()))
        self._flush_soon(force=bool(self._waiting) and not self.federation.has_backlog)

    def _flush_soon(self, *, force: bool = False) -> None:
        if self._worker is None and not self._closed and self.federation.has_backlog:
            self._worker = self._loop.call_soon(self._work)  # without the pace: a query waits
        if self._flusher is not None or self._closed or not (force or self.federation.due):
            return
        if self._loop.time() < self._pace.next:
            self._flusher = self._loop.call_at(self._pace.next, self._flush)
        else:
            self._flusher = self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._flusher = None
        began, until = time.thread_time(), self._loop.time() + FLUSH_SECONDS_MAX
        for effect in self.federation.flush(self.now()):
            self._run((effect,))
            told = type(effect) in (TellAgent, TellRemote)
            if told and self._loop.time() > until:
                break
        if self._waiting:
            self._continue()
        self._pace.took(max(time.thread_time() - began, FLUSH_SECONDS_MIN), self._loop.time())
        self._flush_soon()

    def _run(self, effects: Iterable[Effect]) -> None:
        for effect in effects:
            match effect:
                case Changed((datacenter, kind, name), events):
                    self._watches.publish_remote(datacenter, (kind, name or None), events)
                case AskGateway(endpoint, ask):
                    self._driver.run([Send((endpoint,), PackedAsk(codec.encode_ask(ask)))])
                case TellAgent(agent, tell):
                    self.troubles.answered(tell)
                    self._driver.run([Answer(agent, PackedTell(codec.encode_tell(tell)))])
                case AskRemote(datacenter, address, ask):
                    assert self._wan is not None
                    self._wan.ask(datacenter, address, codec.encode_ask(ask))
                case TellRemote(asker, tell):
                    self.troubles.answered(tell)
                    assert self._wan is not None
                    self._wan.tell(asker, codec.encode_tell(tell))
                case TooLarge(view):
                    self.troubles.too_large(view)


def _valid(frame: bytes) -> Tell:
    """Decode a Tell, and validate its payload as that of a peer. Raises WireError."""
    tell = codec.decode_tell(frame)
    for update in tell.updates:
        for change in update.changes:
            if change.host:
                check_host(change.host)
            check_entries(entry for entry, _ in change.steps.values() if entry is not None)
            for cause in {cause for _, cause in change.steps.values()}:
                check_cause(cause)
    return tell

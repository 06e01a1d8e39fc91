"""A network in memory for whole agents. It delivers each message at once, in order."""

import asyncio
import contextvars
from collections import Counter
from types import SimpleNamespace

from discoagent import endpoints
from discoagent.agent import context
from discoagent.core.effects import DialOutcome
from discoagent.core.messages import Envelope
from discoagent.mesh import dialling
from discoagent.mesh.curve import KeyRefusal


class Network:
    """Replaces the transports and the dials of all agents in this process."""

    def __init__(self, monkeypatch):
        self.listening = {}  # transports by endpoint
        monkeypatch.setattr(context, "Transport", lambda **options: _Transport(self, **options))
        monkeypatch.setattr(dialling, "_dial_address", self.dial)
        self.cuts = set()  # frozensets of two endpoints; call `update_links` after a change
        self.cut_off = set()  # endpoints; it applies to the agents that start there
        self.unreachable = set()  # endpoints whose agents can only call out

    async def dial(self, endpoint, *_):
        return DialOutcome.OPEN if str(endpoint) in self.listening else DialOutcome.REFUSED

    def is_cut(self, one, other):
        """Return whether `one` cannot connect to `other`."""
        return frozenset((one, other)) in self.cuts or other in self.unreachable

    def unplug(self, endpoint):
        """End all connections of an agent without a farewell, as a kill does."""
        if self.listening.pop(endpoint, None):
            self.update_links()

    def update_links(self):
        for transport in self.listening.values():
            transport.update_links()


class _Transport:
    """The part of `mesh.transport.Transport` that agents use. A link needs the peer's key."""

    heartbeats_left = False
    unaccepted = 0
    lag = SimpleNamespace(read=lambda: 0.0, mark=lambda: None)

    def __init__(self, network, *, replica, bind, keys, **_):
        self._keys = keys
        self._network, self._replica, self._endpoint = network, replica, bind
        self._loop = asyncio.get_running_loop()
        self._context = contextvars.copy_context()  # callbacks run as the agent that receives
        self._links = {}  # by endpoint: the peer's transport, or None while the link is down
        self._heartbeats = []
        self.bound = endpoints.parse(bind)
        self.counters, self.nonsense = Counter(), Counter()

    async def dial(self, endpoint, *_):
        is_cut = self._network.is_cut(self._endpoint, endpoint)
        return DialOutcome.SILENT if is_cut else await self._network.dial(endpoint)

    @property
    def _is_plugged(self):
        return self._network.listening.get(self._endpoint) is self

    def start(self, *, on_envelope, on_link, on_refused, **_):
        self._on_envelope, self._on_link, self._on_refused = on_envelope, on_link, on_refused
        if self._endpoint not in self._network.cut_off:
            self._network.listening[self._endpoint] = self
            self._network.update_links()

    def close(self):
        self._network.unplug(self._endpoint)

    def use_keys(self, keys):
        self._keys = keys
        self._network.update_links()

    def connect(self, endpoint):
        self._links.setdefault(endpoint, None)
        self.update_links()

    redial = connect

    def disconnect(self, endpoint):
        self._links.pop(endpoint, None)

    def update_links(self):
        for endpoint, before in self._links.items():
            peer = self._reachable(endpoint)
            if peer is not before:
                self._links[endpoint] = peer
                self._soon(self._on_link, endpoint, peer is not None)

    def _reachable(self, endpoint):
        is_cut = self._network.is_cut(self._endpoint, endpoint)
        peer = self._network.listening.get(endpoint) if self._is_plugged and not is_cut else None
        if peer is None or peer._keys.cluster[0] in self._keys.cluster:
            return peer
        refusal = KeyRefusal(endpoint, f"{endpoint} accepts none of our keys", outbound=True)
        self._soon(self._on_refused, refusal)
        return None

    def accepted(self, endpoint):
        return self._links.get(endpoint) is not None

    def send(self, to, message):
        key = self._keys.node.public if self._keys.secure else ""
        for peer in filter(None, map(self._links.get, to)):
            self._deliver(peer, Envelope(message, self._replica, key=key))

    def answer(self, to, message):
        for peer in self._subscribers():
            if peer._replica == to:
                self._deliver(peer, Envelope(message, self._replica, via=(self._endpoint,)))

    def broadcast(self, heartbeat):
        for peer in self._subscribers():
            peer._heartbeats.append((heartbeat, (self._endpoint,)))

    def drain_heartbeats(self):
        heard, self._heartbeats = self._heartbeats, []
        return heard

    def _subscribers(self):
        peers = self._network.listening.values()
        return [it for it in peers if it._links.get(self._endpoint) is self]

    def _deliver(self, peer, envelope):
        if self._is_plugged:
            peer._soon(peer._on_envelope, envelope)

    def _soon(self, callback, *arguments):
        def call():
            if self._is_plugged:
                callback(*arguments)

        self._loop.call_soon(call, context=self._context)

    def _no_result(self, *_):
        return {}

    rest = round_trips = connect_round_trips = traffic = arriving = _no_result

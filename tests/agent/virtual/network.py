"""A network in memory for whole agents. It delivers each message at once, in order."""

import asyncio
from collections import Counter
from types import SimpleNamespace

from discoagent import endpoints
from discoagent.agent import context
from discoagent.core.effects import DialOutcome
from discoagent.core.messages import Envelope
from discoagent.mesh import dialling


class Network:
    """Replaces the transports and the dials of all agents in this process."""

    def __init__(self, monkeypatch):
        self.listening = {}  # transports by endpoint
        monkeypatch.setattr(context, "Transport", lambda **options: _Transport(self, **options))
        monkeypatch.setattr(dialling, "_dial_address", self.dial)
        self.cut_off = set()  # endpoints; it applies to the agents that start there

    async def dial(self, endpoint, *_):
        return DialOutcome.OPEN if str(endpoint) in self.listening else DialOutcome.REFUSED

    def unplug(self, endpoint):
        """End all connections of an agent without a farewell, as a kill does."""
        if self.listening.pop(endpoint, None):
            self.update_links()

    def update_links(self):
        for transport in self.listening.values():
            transport.update_links()


class _Transport:
    """The part of `mesh.transport.Transport` that an agent without keys uses."""

    heartbeats_left = False
    unaccepted = 0
    lag = SimpleNamespace(read=lambda: 0.0, mark=lambda: None)

    def __init__(self, network, *, replica, bind, **_):
        self._network, self._replica, self._endpoint = network, replica, bind
        self._loop = asyncio.get_running_loop()
        self._links = {}  # by endpoint: the peer's transport, or None while the link is down
        self._heartbeats = []
        self.bound = endpoints.parse(bind)
        self.counters, self.nonsense = Counter(), Counter()
        self.dial = network.dial

    @property
    def _is_plugged(self):
        return self._network.listening.get(self._endpoint) is self

    def start(self, *, on_envelope, on_link, **_):
        self._on_envelope, self._on_link = on_envelope, on_link
        if self._endpoint not in self._network.cut_off:
            self._network.listening[self._endpoint] = self
            self._network.update_links()

    def close(self):
        self._network.unplug(self._endpoint)

    def connect(self, endpoint):
        self._links.setdefault(endpoint, None)
        self.update_links()

    redial = connect

    def disconnect(self, endpoint):
        self._links.pop(endpoint, None)

    def update_links(self):
        for endpoint, before in self._links.items():
            peer = self._network.listening.get(endpoint) if self._is_plugged else None
            if peer is not before:
                self._links[endpoint] = peer
                self._soon(self._on_link, endpoint, peer is not None)

    def accepted(self, endpoint):
        return self._links.get(endpoint) is not None

    def send(self, to, message):
        for peer in filter(None, map(self._links.get, to)):
            self._deliver(peer, Envelope(message, self._replica))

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

        self._loop.call_soon(call)

    def _no_result(self, *_):
        return {}

    rest = use_keys = round_trips = connect_round_trips = traffic = arriving = _no_result

"""Logouts across outages of the agent or of its network, on virtual time."""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from discoagent.errors import AgentUnavailable
from discoagent.model.instance import Member
from discoagent.model.message import Message
from discoagent.phoenix import logouts, outages
from discoagent.phoenix.faults import Faults
from discoagent.phoenix.hub import Hub
from discoagent.phoenix.logouts import LogoutHistory, Logouts
from discoagent.phoenix.relays import Relay

PEERS = ("sender", "signer")


class MockAgent:
    """A client whose agent can stop, hang or lose peers. Its watch reports no logout."""

    def __init__(self):
        self.is_stopped = False
        self.runs = asyncio.Event()
        self.runs.set()
        self.states = dict.fromkeys(("own", *PEERS), "alive")
        self.logouts = {}

    async def members(self):
        await self.runs.wait()
        if self.is_stopped:
            raise AgentUnavailable("stopped")
        return [Member(node, 1, "", state, 0, 0, 0, "") for node, state in self.states.items()]

    async def presence(self, _topic):
        return self.logouts

    @asynccontextmanager
    async def watch_presence(self, *_, **__):
        async def events():
            yield SimpleNamespace(kind="synced")
            await asyncio.Event().wait()

        yield events()


class Tab:
    """A socket with one channel."""

    def __init__(self, relay):
        self.frames, self.closes, self._relay = [], 0, relay
        relay.subscribers.add(self)

    def deliver(self, message):
        self.frames.append(message.frame)

    def close(self):
        self.closes += 1
        self._relay.subscribers.discard(self)


class Server:
    """The tabs `banned` and `other` beside a `MockAgent`."""

    def __init__(self, monkeypatch):
        self.now = 0.0
        monkeypatch.setattr(asyncio.get_running_loop(), "time", lambda: self.now)
        for module in (logouts, outages):
            monkeypatch.setattr(module, "monotonic", lambda: self.now)
        monkeypatch.setattr(outages, "time", lambda: 0)
        self.agent = MockAgent()
        self.logouts = Logouts(self.agent, Faults(), LogoutHistory())
        self.relay = Hub(self.agent, outages=self.logouts.outages).relays.acquire("topic")
        self.banned, self.other = Tab(self.relay), Tab(self.relay)

    async def run(self, seconds):
        for _ in range(int(2 * seconds)):
            self.now += 0.5
            for _ in range(5):
                await asyncio.sleep(0)

    async def outage(self, kind, seconds):
        """Afterwards the sender is back, but not yet the host that signs out."""
        if kind == "stop":
            self.agent.is_stopped = True
            self.relay.take_link(up=False)
        elif kind == "hang":
            self.agent.runs.clear()
        elif kind == "cut":
            self.agent.states |= dict.fromkeys(PEERS, "down")
        if kind == "freeze":
            self.now += seconds
        else:
            await self.run(seconds)
        self.agent.is_stopped = False
        self.agent.runs.set()
        self.agent.states |= {"sender": "alive", "signer": "down"}

    def receive(self, *events, node="sender"):
        self.relay.read(
            Message("message", "topic", event=it, payload={}, node=node) for it in events
        )


@asynccontextmanager
async def serving():
    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr(Relay, "open", lambda _: None)
        server = Server(monkeypatch)
        await server.run(2)
        guard = server.logouts.guard
        try:
            with guard("banned", 1, server.banned.close), guard("other", 1, server.other.close):
                yield server
        finally:
            server.logouts.close()
            server.relay.close()


def events_of(tab):
    return [it.split('"')[3] for it in tab.frames]


each_outage = pytest.mark.parametrize("kind", ["stop", "hang", "freeze", "cut"])


@each_outage
async def test_a_backlog_waits_for_the_logouts_of_its_outage(kind):
    async with serving() as server:
        await server.outage(kind, 12)
        server.receive("a", "b", "c")
        await server.run(3)
        server.agent.states["signer"] = "alive"
        server.agent.logouts = {"banned": [{"ref": "1"}]}
        await server.run(2)

        assert (server.banned.closes, server.banned.frames) == (1, [])
        assert (server.other.closes, events_of(server.other)) == (0, ["a", "b", "c"])


@each_outage
async def test_a_host_that_stays_away_delays_messages_only_once(kind):
    async with serving() as server:
        await server.outage(kind, 12)
        server.receive("a")
        await server.run(outages.PEERS_SECONDS_MAX + 3)
        server.receive("b")
        await server.run(0.5)

        assert events_of(server.other) == ["a", "b"]


async def test_a_host_that_is_cut_off_delivers_its_own_messages_at_once():
    async with serving() as server:
        server.agent.states |= dict.fromkeys(PEERS, "down")
        await server.run(12)
        server.receive("a", node="own")
        await server.run(0.5)

        assert events_of(server.other) == ["a"]


@each_outage
@pytest.mark.parametrize(("seconds", "closes"), [(260, 0), (280, 1)])
async def test_only_an_outage_that_a_logout_may_not_outlast_closes_all_sockets(
    kind, seconds, closes
):
    async with serving() as server:
        await server.outage(kind, seconds)
        server.receive("a")
        await server.run(3)
        server.agent.states["signer"] = "alive"
        await server.run(10)

        assert (server.other.closes, len(server.other.frames)) == (closes, 1 - closes)


@pytest.mark.parametrize("states", [{"signer": "down"}, dict.fromkeys(PEERS, "left")])
async def test_the_outage_of_another_host_closes_and_delays_nothing(states):
    async with serving() as server:
        server.agent.states |= states
        await server.run(280)
        server.agent.states |= dict.fromkeys(PEERS, "alive")
        server.receive("a", node="signer")
        await server.run(0.5)
        assert events_of(server.other) == ["a"]
        await server.run(10)
        assert not server.other.closes

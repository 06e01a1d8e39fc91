"""Hosts with a whole agent and a `PresenceApp` each, on virtual time."""

import asyncio
import contextvars
from contextlib import AsyncExitStack, contextmanager
from itertools import product

from discoagent.adapters import phoenix
from discoagent.adapters.phoenix import PresenceApp, disconnect
from discoagent.aio import AsyncDisco
from discoagent.phoenix import logouts
from tests.adapters.presence_app import authorize, on_connect
from tests.agent.virtual.agents import virtual_hosts
from tests.phoenix.sockets import connected

NEVER = 1e9  # seconds; the tabs send no heartbeats
_HOST = contextvars.ContextVar("host")  # on which a callback of the event loop runs


class WebHosts:
    """`tabs` has each open tab by its host and its user."""

    def __init__(self, hosts, monkeypatch, count):
        self._hosts, self.wait, self.now = hosts, hosts.wait, hosts.loop.time
        self.agents, self.tabs = hosts.agents, {}
        self._apps, self._clients, self._stack = {}, {}, AsyncExitStack()
        self._frozen = {}  # by host: the callbacks that have become due
        for module in (logouts, phoenix):
            monkeypatch.setattr(module, "monotonic", hosts.loop.time)
        run = asyncio.Handle._run

        def run_unless_frozen(handle):
            due = self._frozen.get(handle.get_context().get(_HOST))
            return run(handle) if due is None else due.append(handle)

        monkeypatch.setattr(asyncio.Handle, "_run", run_unless_frozen)
        for node in (f"h{it}" for it in range(count)):
            seeds = tuple(it.endpoint for it in self.agents.values())[:1]
            hosts.add(node).settings["join"] = seeds
            self.start(node)
            disco = AsyncDisco(self.agents[node].socket, timeout=NEVER)
            self._clients[node] = self._run(node, self._stack.enter_async_context(disco))
            self._apps[node] = PresenceApp(
                authorize, on_connect=on_connect, disco=disco, broadcasts=True, idle=NEVER
            )
        self.wait(5)

    def _run(self, node, work):
        with _HOST.set(node):
            task = self._hosts.loop.create_task(work)
        self.wait()
        self._hosts.wait_until(task.done)
        return task.result()

    def start(self, node):
        with _HOST.set(node):
            self.agents[node].start()

    def sign_in(self, node, user):
        """Open a tab, which joins the topic `room`."""
        tab = self._run(
            node, self._stack.enter_async_context(connected(self._apps[node], user=user))
        )
        self._run(node, tab.join("room"))
        self.tabs[node, user] = tab
        self.wait(0.01)  # a logout applies to sockets that are older than it

    def ban(self, node, user):
        self._run(node, disconnect(self._clients[node], user))

    def say(self, node, event):
        self._run(node, self._clients[node].broadcast("room", event))

    def next_event(self, node, user):
        return self._run(node, self.tabs[node, user].message())[0]

    def take_closed(self):
        """Return the hosts and users of the tabs that were closed since the last call."""
        closed = {key for key, tab in self.tabs.items() if tab.handler.done()}
        for key in closed:
            assert self._run(key[0], self.tabs.pop(key).close_code()) == 1001
        return closed

    def cut(self, side):
        """Part these hosts from all others. With none, the network is whole."""
        network, others = self._hosts.network, self.agents.keys() - {*side}
        pairs = product(side, others)
        network.cuts = {frozenset(self.agents[it].endpoint for it in pair) for pair in pairs}
        self._hosts.loop.call_soon(network.update_links)
        self.wait()

    def freeze(self, node):
        """Stop the agent and the web server of a host, while their clocks run on."""
        self._frozen[node] = []

    def thaw(self, node):
        self._hosts.loop._ready.extend(self._frozen.pop(node))

    def close(self):
        for node in list(self._frozen):
            self.thaw(node)
        self._run(None, self._stack.aclose())


@contextmanager
def web_hosts(monkeypatch, count):
    with virtual_hosts(monkeypatch) as hosts:
        made = WebHosts(hosts, monkeypatch, count)
        try:
            yield made
        finally:
            made.close()

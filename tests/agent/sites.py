"""Real agents on loopback as several datacenters, with a WAN between them that can be cut.

    with Sites("east", "west", gateways=2) as sites:
        sites["west"]["a"].raw().register("web", lifetime=["static"])
        sites["east"]["a"].raw().list("web", dc="west")

Each datacenter has the gateways `g1`, `g2`... and the ordinary agents of `agents`, so node names
repeat. Every gateway reads all other datacenters. An agent's settings are in a file that a test can
change with `Sites.configure`.
"""

import itertools
import json
import selectors
import socket
import threading
import time
from contextlib import ExitStack, suppress

from discoagent.errors import DiscoError
from discoagent.model.cluster_key import ClusterKey
from tests.agent.harness import DAEMON, NO_DOORS, Cluster, own_loopback
from tests.waiting import wait_until


class Relay:
    """A TCP port that leads to another one. While `cut`, nothing passes and nothing is lost."""

    def __init__(self, target):
        self.passed = 0  # bytes, in both directions
        self.delay = 0.0  # seconds for which all that has arrived waits
        self._target = target
        self._listener = socket.create_server((own_loopback(), 0))
        self.address = "{}:{}".format(*self._listener.getsockname())
        self._open = threading.Event()
        self._open.set()
        self._closing = False
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def cut(self):
        self._open.clear()

    def heal(self):
        self._open.set()

    def close(self):
        self._closing = True
        self.heal()
        self._thread.join()

    def _run(self):
        with selectors.DefaultSelector() as selector:
            selector.register(self._listener, selectors.EVENT_READ)
            while not self._closing:
                ready = selector.select(0.05)
                if ready and self.delay:
                    time.sleep(self.delay)
                self._open.wait()
                for key, _ in ready:
                    if key.data is None:
                        self._accept(selector)
                    elif key.fileobj.fileno() >= 0:
                        self.passed += _pass_on(selector, key.fileobj, key.data)
            for key in list(selector.get_map().values()):
                key.fileobj.close()

    def _accept(self, selector):
        near, _ = self._listener.accept()
        try:
            far = socket.create_connection(self._target, timeout=5)
        except OSError:
            near.close()
            return
        for one, other in ((near, far), (far, near)):
            one.settimeout(5)
            one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            selector.register(one, selectors.EVENT_READ, other)


def _pass_on(selector, source, sink):
    with suppress(OSError):
        if data := source.recv(65536):
            sink.sendall(data)
            return len(data)
    for each in (source, sink):
        selector.unregister(each)
        each.close()
    return 0


class Sites:
    """Datacenters by name; each is a `Cluster`. `relays` lead to the gateways, by (name, node)."""

    def __init__(
        self,
        *names,
        gateways=1,
        agents=("a",),
        export=("*",),
        topics=("*",),
        remote=None,
        program=DAEMON,
    ):
        """`remote` is the table `[remote]` of all agents."""
        self.names = names
        self._program = program
        self.gateways = [f"g{number + 1}" for number in range(gateways)]
        self.relays, self.settings, self._clusters = {}, {}, {}
        self._agents, self._remote = agents, remote or {}
        self._exports = {"export": list(export), "export_topics": list(topics)}
        self._stack = ExitStack()

    def __enter__(self):
        with ExitStack() as stack:
            self._begin(stack)
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *error):
        self._stack.__exit__(*error)

    def __getitem__(self, name):
        return self._clusters[name]

    def _begin(self, stack):
        key, listens = ClusterKey.new(), {}
        for name in self.names:
            cluster = self._clusters[name] = stack.enter_context(Cluster(cluster=name))
            self.key_file(name).touch(0o600)
            self.key_file(name).write_text(key.to_text())
            for node in self.gateways:
                listens[name, node] = at = own_loopback(), next(_PORTS)
                self.relays[name, node] = Relay(at)
                stack.callback(self.relays[name, node].close)
        for name, cluster in self._clusters.items():
            for node in (*self.gateways, *self._agents):
                self.settings[name, node] = {"datacenter": name, "remote": dict(self._remote)}
                if node in self.gateways:
                    self.settings[name, node]["gateway"] = self._gateway(name, listens[name, node])
                self.start(name, node)
            cluster.wait_acquainted()
        for name in self.names:
            self.wait_reachable(name)

    def _gateway(self, name, listen):
        remotes = [
            {"name": it, "addresses": [self.relays[it, node].address for node in self.gateways]}
            for it in self.names
            if it != name
        ]
        own = {"listen": "{}:{}".format(*listen), "key_file": str(self.key_file(name))}
        return {**own, **self._exports, "remote": remotes}

    def key_file(self, name):
        """The WAN key of a datacenter's gateways; at first the same in all."""
        return self[name].directory / "wan.key"

    def config_file(self, name, node):
        """The agent's file, also for a door. It is written at each start."""
        return self[name].directory / f"{node}.toml"

    def start(self, name, node, *arguments, **options):
        """Start an agent with `settings[name, node]`, or start it again."""
        self._write(name, node)
        arguments = ["--config", str(self.config_file(name, node)), *arguments]
        doors = {} if {"--http", "--dns", "--xds"} & {*arguments} else NO_DOORS
        return self[name].start(
            node, arguments=arguments, **{"settings": doors, "program": self._program, **options}
        )

    def configure(self, name, node, table, **keys):
        """Change keys in a table of a running agent's file, and reload it."""
        self.settings[name, node].setdefault(table, {}).update(keys)
        return self.reload(name, node)

    def reload(self, name, node):
        self._write(name, node)
        with self[name][node].raw() as asker:
            return asker.ask("reload")

    def cut(self):
        """Cut the whole WAN."""
        for relay in self.relays.values():
            relay.cut()

    def heal(self):
        for relay in self.relays.values():
            relay.heal()

    def wait_reachable(self, name):
        """Wait until all gateways of the other datacenters answer those of this one."""
        with self[name][self.gateways[0]].raw() as asker:

            def reached():
                with suppress(DiscoError):
                    rows = asker.ask("datacenters")["datacenters"]
                    full = [it for it in rows if it["gateways"] == len(self.gateways)]
                    return len(full) == len(self.names) and not any(it["error"] for it in rows)

            wait_until(reached)

    def _write(self, name, node):
        lines = (f"{key} = {_toml(value)}\n" for key, value in self.settings[name, node].items())
        self.config_file(name, node).write_text("".join(lines))


def _toml(value):
    if isinstance(value, dict):
        return "{" + ", ".join(f"{key} = {_toml(it)}" for key, it in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(_toml, value)) + "]"
    return json.dumps(value)


# Below the ports that the kernel hands out, on an address that only this process uses.
_PORTS = itertools.cycle(range(20_000, 30_000))

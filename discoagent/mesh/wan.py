"""The sockets between the gateways of datacenters.

    ROUTER  `gateway.listen`       the questions of other datacenters (`wan_port.py`)
    DEALER  one a remote address   this datacenter's questions (`wan_link.py`)

They have a context of their own, so a flood on the WAN does not delay the I/O thread of the mesh.
Nothing here blocks or repeats a frame: an asker repeats its question.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Mapping
from functools import partial

import zmq

from discoagent.core.limits import WAN_FRAME_BYTES_MAX
from discoagent.endpoints import Endpoint, parse
from discoagent.errors import DiscoError
from discoagent.mesh.curve import NodeKey
from discoagent.mesh.inflow import flooding
from discoagent.mesh.screening import Screen
from discoagent.mesh.sockets import end_context, new_context
from discoagent.mesh.wan_link import WanLink
from discoagent.mesh.wan_port import WanPort
from discoagent.model.cluster_key import ClusterKey
from discoagent.system.troubles import Troubles

LOOK_INTERVAL = 0.1  # seconds between two looks at the kernel's counts of all connections
LOOK_INTERVAL_EACH = 0.0005  # at least, for each connection; a look at one takes a hundredth

Remote = tuple[str, str]
"""A datacenter, and an address of one of its gateways as it is written."""


class WanSockets:
    """The sockets of one gateway. All calls and callbacks run in the thread of the event loop.

    `counters` has the dropped frames and failed connections by (socket, reason); the socket is
    wan-router or wan-dealer.
    """

    def __init__(
        self,
        listen: Endpoint | None,
        key: ClusterKey,
        *,
        on_ask: Callable[[bytes, bytes], None],
        on_tell: Callable[[str, str, bytes], None],
        on_link: Callable[[str, str], None],
        screen: Screen | None = None,
    ) -> None:
        """Listen with this key, if there is an address. Raises DiscoError.

        `on_ask` gets the id of a connection and its frame, `on_tell` a remote and its frame; both
        may raise WireError. `on_link` gets a remote each time it is connected.
        """
        self.counters: Counter[tuple[str, str]] = Counter()
        self.links: dict[Remote, WanLink] = {}
        self.port: WanPort | None = None
        self._oversized = Troubles("gateway")
        self._on_tell = on_tell
        self._on_link = on_link
        self._screen = screen or Screen()
        self._node = NodeKey.new()  # no gateway is known by its key
        self._loop = asyncio.get_running_loop()
        self._timer = self._loop.call_later(LOOK_INTERVAL, self._look)
        self._context = new_context()
        try:
            if listen is not None:
                count = partial(self._count, "wan-router")
                self.port = WanPort(self._context, listen, key, on_ask=on_ask, count=count)
        except DiscoError:
            self.close()
            raise
        except (OSError, RuntimeError, zmq.ZMQError) as error:  # no descriptor or thread is left
            self.close()
            raise DiscoError(f"gateway.listen: cannot listen on {listen}: {error}") from error

    def use(self, key: ClusterKey, remotes: Mapping[Remote, tuple[ClusterKey, ...]]) -> None:
        """Listen with this key, and keep a link to each of these remotes, with its keys."""
        if self.port is not None:
            self.port.use_key(key)
        for remote in self.links.keys() - remotes.keys():
            self.links.pop(remote).close()
        for remote, keys in remotes.items():
            if remote in self.links:
                self.links[remote].use(keys)
                continue
            self.links[remote] = WanLink(
                self._context,
                parse(remote[1], port_max=65_535),
                keys,
                datacenter=remote[0],
                node=self._node,
                on_tell=partial(self._on_tell, *remote),
                on_link=partial(self._on_link, *remote),
                count=partial(self._count, "wan-dealer"),
                screen=self._screen,
            )

    def ask(self, datacenter: str, address: str, frame: bytes) -> None:
        """Queue a frame for a remote gateway; it is dropped unless that is connected."""
        link = self.links.get((datacenter, address))
        if len(frame) > WAN_FRAME_BYTES_MAX:  # the peer would close the connection
            self._drop_oversized("wan-dealer", f"a question to {datacenter}", frame)
        elif link is None:
            self._count("wan-dealer", "no-link")
        else:
            link.ask(frame)

    def tell(self, asker: bytes, frame: bytes) -> None:
        """Queue a frame for an asker; it is dropped if that has gone, or does not read."""
        if len(frame) > WAN_FRAME_BYTES_MAX:
            self._drop_oversized("wan-router", "an answer to another datacenter", frame)
        elif self.port is None:
            self._count("wan-router", "unreachable")
        else:
            self.port.tell(asker, frame)

    def error(self, datacenter: str, address: str) -> str:
        """Return why the link to a remote gateway has failed, with its address; else nothing."""
        link = self.links.get((datacenter, address))
        return f"{address} is not configured" if link is None else link.error

    def close(self) -> None:
        """Close everything, unless that is done. Queued frames are dropped."""
        self._timer.cancel()
        self._oversized.clear()
        while self.links:
            self.links.popitem()[1].close()
        if self.port is not None:
            self.port.close()
            self.port = None
        end_context(self._context)

    def _look(self) -> None:
        connections = len(self.links) + (self.port.connections if self.port else 0)
        interval = max(LOOK_INTERVAL, connections * LOOK_INTERVAL_EACH)
        self._timer = self._loop.call_later(interval, self._look)
        if self.port is not None:
            self.port.look()
        for link in self.links.values():
            link.look()
        up = {link.session: link for link in self.links.values() if link.session is not None}
        for session in flooding(up):
            up[session].end_flood()

    def _drop_oversized(self, socket: str, what: str, frame: bytes) -> None:
        self._count(socket, "oversize")
        text = f"gateway: dropped {what}: it has {len(frame)} bytes, more than a frame may have"
        self._oversized.report(socket, text, "that is a bug in discoagent; please report it")

    def _count(self, socket: str, reason: str) -> None:
        self.counters[socket, reason] += 1

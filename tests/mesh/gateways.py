"""Gateways that record what they hear, bare sockets with their key, and a relay between them."""

import asyncio
import contextlib
import math

import zmq

from discoagent.endpoints import Endpoint
from discoagent.mesh import curve
from discoagent.mesh.wan import WanSockets
from discoagent.model.cluster_key import ClusterKey
from discoagent.wire.fields import WireError
from tests.mesh.peers import raw
from tests.waiting import until

KEY, OTHER_KEY = ClusterKey(b"1" * 32), ClusterKey(b"2" * 32)


class Gateway(WanSockets):
    """Answers each frame with itself, and refuses those that begin with `bad`."""

    def __init__(self, key=KEY, host="127.0.0.1", port=0, screen=None):
        self.asked, self.told, self.linked = [], [], []
        self.answer = lambda frame: frame
        super().__init__(
            Endpoint(host, port),
            key,
            on_ask=self._ask,
            on_tell=lambda *it: self.told.append(_valid(it[2])),
            on_link=lambda *remote: self.linked.append(remote),
            screen=screen,
        )
        self.bound = self.port.bound
        self.address = str(self.bound)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def _ask(self, asker, frame):
        self.asked.append(_valid(frame)[:100])
        self.tell(asker, self.answer(frame))

    def read(self, *addresses, keys=(KEY,)):
        """Keep links to these addresses of the datacenter west."""
        self.use(keys[0], {("west", address): keys for address in addresses})

    async def echo(self, address, frame=b"hello"):
        """Ask as a gateway does, again on each new connection, until the frame has come back."""
        told, links = len(self.told), 0

        def has_come():
            nonlocal links
            if len(self.linked) > links:
                links = len(self.linked)
                self.ask("west", address, frame)
            return frame in self.told[told:]

        await until(has_come)


def _valid(frame):
    if frame.startswith(b"bad"):
        raise WireError("malformed", "bad")
    return frame


@contextlib.contextmanager
def asker(address, key=KEY, source="127.0.0.1", **options):
    """Yield a bare DEALER with the key, which does not connect a second time."""
    with raw(zmq.DEALER) as dealer, dealer.get_monitor_socket(zmq.EVENT_DISCONNECTED):
        for name, value in {"RECONNECT_IVL": -1, **options}.items():
            dealer.set(getattr(zmq, name), value)
        curve.dial(dealer, key, curve.NodeKey.new())
        dealer.connect(f"tcp://{source}:0;{address}")
        try:
            yield dealer
        finally:
            dealer.disable_monitor()


def has_ended(dealer, seconds=0.0):
    """Return whether the connection of an `asker` has ended, or does so in this time."""
    return bool(dealer.get_monitor_socket().poll(seconds * 1000))


@contextlib.contextmanager
def mock_gateway(key=KEY, **options):
    """Yield a bare ROUTER with the key, and its address."""
    with raw(zmq.ROUTER) as router:
        for name, value in options.items():
            router.set(getattr(zmq, name), value)
        curve.serve(router, key)
        router.set(zmq.ZAP_ENFORCE_DOMAIN, 0)
        yield router, f"127.0.0.1:{router.bind_to_random_port('tcp://127.0.0.1')}"


class Relay:
    """Forwards TCP with a delay each way. A connection that meets a cut stays silent for ever.

    So does one that has carried `most` bytes in one direction.
    """

    def __init__(self, to, delay=0.0, most=math.inf):
        self._most = most
        self.cut = False
        self.accepted = 0
        self._to, self._delay, self._writers = to, delay, []

    async def __aenter__(self):
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        self.address = f"127.0.0.1:{self._server.sockets[0].getsockname()[1]}"
        return self

    async def __aexit__(self, *_):
        self._server.close()
        for writer in self._writers:
            writer.transport.abort()
        await asyncio.sleep(0)

    async def _serve(self, reader, writer):
        self.accepted += 1
        self._writers.append(writer)
        with contextlib.suppress(ConnectionError, asyncio.CancelledError):
            far_reader, far_writer = await asyncio.open_connection(*self._to)
            self._writers.append(far_writer)
            await asyncio.gather(self._copy(reader, far_writer), self._copy(far_reader, writer))
        writer.close()

    async def _copy(self, reader, writer):
        later, left = asyncio.get_running_loop().call_later, self._most
        while (data := await reader.read(65_536)) and not self.cut and left > 0:
            left -= len(data)
            later(self._delay, lambda it=data: writer.is_closing() or writer.write(it))
        if data:
            await asyncio.Future()
        later(self._delay, writer.close)

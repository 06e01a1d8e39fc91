"""Cluster keys on the mesh: accepted and refused connections, and a change of keys."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress

import pytest
import zmq

from discoagent.mesh.curve import Keys, NodeKey, dial
from discoagent.model.cluster_key import ClusterKey
from tests.mesh.peers import Peer, hello, peers, raw
from tests.waiting import DEADLINE

OLD, NEW = ClusterKey(b"o" * 32), ClusterKey(b"n" * 32)
Ring = tuple[ClusterKey | None, ...]


def holding(*cluster: ClusterKey | None) -> Keys:
    """Return the keys of an agent with a node key of its own."""
    return Keys(cluster, NodeKey.new())


async def converse(a: Peer, b: Peer, number: int) -> None:
    """Send a message and a heartbeat from `a` to `b`; a message may go with a connection's end."""
    await a.until_linked(b)
    async with asyncio.timeout(DEADLINE):
        while hello(number) not in b.messages:
            a.transport.send([b.endpoint], hello(number))
            await asyncio.sleep(0.02)
    b.transport.connect(a.endpoint)
    await b.subscribed_to(a, beat=number)


async def test_two_agents_with_one_key() -> None:
    """They exchange messages in both directions."""
    with peers(Peer("a", keys=holding(OLD)), Peer("b", keys=holding(OLD))) as (a, b):
        await converse(a, b, 1)
        await converse(b, a, 2)

        assert a.key_refusals == b.key_refusals == []


@pytest.mark.parametrize("key", [None, OLD])
async def test_an_agent_that_is_busy(key: ClusterKey | None) -> None:
    """Its peers are connected nevertheless; to connect again would make all of them busier."""
    with peers(Peer("a", keys=holding(key))) as (a,):
        host, port = a.transport.bound
        for kind, at in ((zmq.DEALER, port), (zmq.SUB, port + 1)):
            with raw(kind) as socket:
                monitor = socket.get_monitor_socket(zmq.EVENT_HANDSHAKE_SUCCEEDED)
                with monitor:
                    dial(socket, key, NodeKey.new())
                    socket.connect(f"tcp://{host}:{at}")
                    assert monitor.poll(int(DEADLINE * 1000))
                    socket.disable_monitor()


@asynccontextmanager
async def relay_to(peer: Peer, late: str) -> AsyncIterator[str]:
    """Yield an endpoint that leads to a peer, and delays one end's signature until its version.

    So the `late` end has the other's greeting before it has sent its own, as latency can cause it.
    """

    async def forward(source: asyncio.StreamReader, to: asyncio.StreamWriter, end: str) -> None:
        with closing(to), suppress(OSError, EOFError):
            to.write(await source.readexactly(11 if end == late else 10))
            while data := await source.read(1024):
                to.write(data)

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            answers, questions = await asyncio.open_connection(*peer.transport.bound)
            with closing(questions):
                await asyncio.gather(
                    forward(reader, questions, "here"), forward(answers, writer, "there")
                )

    def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        relays.create_task(relay(reader, writer))

    async with asyncio.TaskGroup() as relays:
        with closing(await asyncio.start_server(accept, "127.0.0.2", 0)) as server:
            yield f"127.0.0.2:{server.sockets[0].getsockname()[1]}"


@pytest.mark.parametrize("late", ["here", "there"])
@pytest.mark.parametrize(
    ("here", "there", "refused", "reason"),
    [
        (OLD, NEW, f"its cluster key is not ours ({NEW.fingerprint})",
         f"accepts none of our keys ({OLD.fingerprint})"),
        (None, NEW, "it connects without a cluster key",
         "accepts only agents with a cluster key, and this agent has none"),
        (OLD, None, "it has a cluster key, and this agent has none", "runs without a cluster key"),
    ],
)  # fmt: skip
async def test_two_agents_with_different_keys(
    here: ClusterKey | None, there: ClusterKey | None, refused: str, reason: str, late: str
) -> None:
    """Neither gets a message to the other, and both ends report why."""
    with peers(Peer("a", keys=holding(here)), Peer("b", keys=holding(there))) as (a, b):
        async with relay_to(b, late) as endpoint:
            a.transport.connect(endpoint)
            a.transport.send([endpoint], hello())
            await a.until(lambda: bool(a.key_refusals))
            await b.until(lambda: f"127.0.0.1 was refused: {refused}" in b.key_refusals)

        assert set(a.key_refusals) == {f"{endpoint} {reason}"}
        assert b.heard == []
        assert not a.transport.linked(endpoint)


@pytest.mark.parametrize("first", [OLD, None], ids=["a former key", "no key"])
async def test_a_change_of_keys(first: ClusterKey | None) -> None:
    """Each agent gets the new key, then listens with it, then drops the former one."""
    keys = {name: holding(first) for name in "ab"}
    made = [Peer(name, keys=keys[name]) for name in "ab"]
    stranger = Peer("x", keys=holding(first))
    stages: tuple[Ring, ...] = ((first, NEW), (NEW, first), (NEW,))
    with peers(*made, stranger) as (a, b, x):
        number = 0
        for stage in stages:
            for peer in (a, b):
                number += 1
                peer.transport.use_keys(keys[peer.id.node]._replace(cluster=stage))
                await converse(a, b, 2 * number)
                await converse(b, a, 2 * number + 1)
        x.transport.connect(a.endpoint)
        a.key_refusals.clear()  # those of `b`, which has offered its keys in turn
        await a.until(lambda: any("127.0.0.1 was refused: " in it for it in a.key_refusals))

        assert not x.transport.linked(a.endpoint)

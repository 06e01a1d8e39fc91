"""Messages that are still queued when their connection has ended or was replaced."""

import socket

from discoagent.core.entry import ReplicaId
from discoagent.mesh.sockets import routing_id
from discoagent.mesh.tcp_connections import descriptors, peer_of
from discoagent.wire.codec import encode
from tests.mesh.peers import Peer, greet, hello, part, peers
from tests.waiting import until

A, B = ReplicaId("a", 1), ReplicaId("b", 1)


def connect(end: socket.socket, agent: Peer, sender: ReplicaId) -> None:
    end.connect(tuple(agent.transport.bound))
    greet(end, b"DEALER", routing_id(sender))


def say(end: socket.socket, sender: ReplicaId, *numbers: int) -> None:
    end.sendall(b"".join(part(encode(hello(it), sender)) for it in numbers))


def accepted(end: socket.socket) -> int:
    """Return the agent's descriptor for a connection."""
    return next(it for it in descriptors() if peer_of(it) == end.getsockname())


def hang_up(end: socket.socket) -> None:
    """Wait until libzmq has read everything and closed its descriptor. Ours stays open."""
    end.shutdown(socket.SHUT_WR)
    assert end.recv(1) == b""


async def test_the_connection_that_reuses_a_descriptor_is_not_reset() -> None:
    with (
        peers(Peer("x")) as (agent,),
        socket.socket() as first,
        socket.socket() as other,
        socket.socket() as again,
    ):
        connect(first, agent, A)
        descriptor = accepted(first)
        say(first, A, 1, 2, 3)
        hang_up(first)
        connect(other, agent, B)
        assert accepted(other) == descriptor
        await agent.until(lambda: hello(3) in agent.messages)

        connect(again, agent, A)
        say(again, A, 4)
        await agent.until(lambda: hello(4) in agent.messages)
        say(other, B, 5)
        await agent.until(lambda: hello(5) in agent.messages)


async def test_the_queue_of_a_replaced_connection_is_dropped_without_blame() -> None:
    with peers(Peer("x")) as (agent,), socket.socket() as first, socket.socket() as again:
        connect(first, agent, A)
        say(first, A, 1, 2, 3)
        hang_up(first)
        connect(again, agent, A)
        say(again, A, 4)
        hang_up(again)
        await until(lambda: len(agent.heard) + agent.counters.total() == 4)

        assert agent.refused == []
        assert agent.counters["router", "replaced"]
        assert hello(4) in agent.messages

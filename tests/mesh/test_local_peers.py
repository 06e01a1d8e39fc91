"""A transport without a key verifies users, also if connections end before it reads them."""

import socket
from contextlib import ExitStack

import pytest

from discoagent.core.entry import ReplicaId
from discoagent.mesh.curve import Keys, NodeKey
from discoagent.mesh.local_peers import LocalPeers
from discoagent.mesh.sockets import routing_id
from discoagent.mesh.tcp_connections import TcpConnection, descriptors, peer_of
from discoagent.wire.codec import encode
from tests.agent.users import STRANGER, as_user
from tests.mesh.peers import Peer, greet, hello, part, peers
from tests.waiting import until, wait_until

SENDER = ReplicaId("x", 1)


def keyless():
    return Peer("a", keys=Keys((None,), NodeKey.new(), is_for_own_user=True))


def connect(peer):
    end = socket.create_connection(peer.transport.bound)
    greet(end, b"DEALER", routing_id(SENDER))
    return end


def say(end, number):
    end.sendall(part(encode(hello(number), SENDER)))


def say_and_close(peer, number):
    with connect(peer) as end:
        say(end, number)


def wait_for_the_end(peer):
    """Wait until libzmq has closed the connections, while the event loop reads nothing."""
    wait_until(lambda: not any(peer_of(it, peer.transport.bound.port) for it in descriptors()))


async def test_a_farewell_is_read_after_the_end_of_its_connection():
    with peers(keyless()) as (a,):
        with connect(a) as end:
            say(end, 1)
            await a.until(lambda: len(a.heard) == 1)
            say(end, 2)
        wait_for_the_end(a)

        await a.until(lambda: a.messages == [hello(1), hello(2)])


async def test_a_connection_that_has_just_ended_causes_no_warning(caplog):
    with peers(keyless()) as (a,):
        say_and_close(a, 1)
        wait_for_the_end(a)

        await until(lambda: a.counters["router", "other-user"])

    assert (a.heard, caplog.text) == ([], "")


def test_a_socket_that_its_owner_has_closed_causes_no_warning(caplog):
    with socket.create_server(("127.0.0.1", 0)) as server:
        client = socket.create_connection(server.getsockname())
        end, address = server.accept()
        with end:
            client.close()
            assert end.recv(1) == b""

            assert not LocalPeers().verify(TcpConnection(end.fileno(), address))

    assert caplog.text == ""


@pytest.mark.root
@pytest.mark.parametrize("own_connection", ["before", "after"])
async def test_an_outsider_cannot_use_the_descriptor_of_a_verified_connection(own_connection):
    """Both have the same routing id too."""
    with peers(keyless()) as (a,), ExitStack() as stack:
        if own_connection == "before":
            with connect(a) as end:
                say(end, 1)
                await a.until(lambda: len(a.heard) == 1)
            wait_for_the_end(a)
            a.heard.clear()
        own = stack.enter_context(socket.socket())  # now, or it would take the free descriptor
        as_user(STRANGER, lambda: say_and_close(a, 2))
        wait_for_the_end(a)
        if own_connection == "after":
            own.connect(a.transport.bound)
            greet(own, b"DEALER", routing_id(SENDER))

        await until(lambda: a.heard or a.counters["router", "other-user"])

        assert a.heard == []

"""A transport without a key verifies users, also if connections end before it reads them."""

import os
import socket

import pytest

from discoagent.core.entry import ReplicaId
from discoagent.endpoints import parse
from discoagent.mesh.curve import Keys, NodeKey
from discoagent.mesh.local_peers import LocalPeers
from discoagent.mesh.sockets import routing_id
from discoagent.mesh.tcp_connections import TcpConnection, descriptors, peer_of
from discoagent.wire.codec import encode
from tests.agent.users import STRANGER
from tests.mesh.peers import Peer, greet, hello, part, peers
from tests.ports import free_address
from tests.waiting import DEADLINE, until, wait_until

pytestmark = pytest.mark.thorough

SENDER = ReplicaId("x", 1)


def keyless():
    return Peer("a", keys=Keys((None,), NodeKey.new(), is_for_own_user=True))


def connect(peer, end):
    end.connect(peer.transport.bound)
    greet(end, b"DEALER", routing_id(SENDER))
    return end


def say(end, number):
    end.sendall(part(encode(hello(number), SENDER)))


def wait_for_the_end(peer):
    """Wait until libzmq has closed the connections, while the event loop reads nothing."""
    wait_until(lambda: not any(peer_of(it, peer.transport.bound.port) for it in descriptors()))


async def test_a_farewell_is_read_after_the_end_of_its_connection():
    with peers(keyless()) as (a,):
        with connect(a, socket.socket()) as end:
            say(end, 1)
            await a.until(lambda: len(a.heard) == 1)
            say(end, 2)
        wait_for_the_end(a)

        await a.until(lambda: a.messages == [hello(1), hello(2)])


async def test_a_connection_that_has_just_ended_causes_no_warning(caplog):
    with peers(keyless()) as (a,):
        with connect(a, socket.socket()) as end:
            say(end, 1)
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


def made_by_the_outsider(make):
    """Return a new socket, which belongs to the user who has created or accepted it."""
    os.seteuid(STRANGER)
    try:
        return make()
    finally:
        os.seteuid(0)


def hang_up(end, peer):
    """Close a socket, but keep its number, so that libzmq's next connection gets its last one's."""
    with socket.socket() as placeholder:
        os.dup2(placeholder.fileno(), end.fileno())
    wait_for_the_end(peer)


@pytest.mark.root
@pytest.mark.parametrize("own_connection", ["before", "after"])
async def test_an_outsider_cannot_use_the_descriptor_of_a_verified_connection(own_connection):
    """Both have the same routing id too."""
    with (
        peers(keyless()) as (a,),
        socket.socket() as own,
        made_by_the_outsider(socket.socket) as outsider,
    ):
        if own_connection == "before":
            say(connect(a, own), 1)
            await a.until(lambda: len(a.heard) == 1)
            hang_up(own, a)
        say(connect(a, outsider), 2)
        hang_up(outsider, a)
        if own_connection == "after":
            connect(a, own)

        await until(lambda: hello(2) in a.messages or a.counters["router", "other-user"])

        assert hello(2) not in a.messages


@pytest.mark.root
async def test_an_outsider_on_the_port_of_a_peer_gets_nothing_and_is_not_heard(caplog):
    endpoint = free_address()
    with peers(keyless()) as (a,), socket.create_server(parse(endpoint)) as server:
        server.settimeout(DEADLINE)
        a.transport.connect(endpoint)
        link = a.transport._links[endpoint]
        a.transport.send([endpoint], hello(1))
        with made_by_the_outsider(server.accept)[0] as outsider:
            greet(outsider, b"ROUTER")
            say(outsider, 2)
            wait_until(lambda: link._dealer.poll(0))

            await until(lambda: f"refused a peer of uid {STRANGER}" in caplog.text)
            link.read_soon()  # the poll may have consumed the signal
            await until(lambda: a.heard or a.counters["dealer", "other-user"])

            assert a.heard == []
            with pytest.raises(ConnectionResetError):
                outsider.recv(1)

"""Inbound connections of peers: real sockets, and the kernel's own tables."""

import ipaddress
import itertools
import socket
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import pytest

from discoagent.agent.operator import inbound
from discoagent.agent.operator.inbound import connected_at, missed_inbound, never_connected
from discoagent.endpoints import Endpoint
from tests.agent.harness import Cluster
from tests.machines.probes import needs_ipv6


@contextmanager
def connected(server: socket.socket, *sources: str) -> Iterator[None]:
    """Connect to it from these addresses."""
    host, port = server.getsockname()[:2]
    with ExitStack() as stack:
        for source in sources:
            client = socket.create_connection((host, port), 10, source_address=(source, 0))
            stack.enter_context(client)
            stack.enter_context(server.accept()[0])
        yield


def test_connected_and_missing_peers() -> None:
    """An unknown address may be any peer's, so no peer counts as missing then."""
    here = "127.0.0.1"
    peers = ["127.0.0.2:7800", "127.0.0.3:7800", "seeds.internal:7800"]
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        assert not connected_at(here, port)
        assert missed_inbound(peers, here, port) == {"127.0.0.2:7800", "127.0.0.3:7800"}
        with connected(server, "127.0.0.2"):
            assert connected_at(here, port) == {ipaddress.ip_address("127.0.0.2"): 1}
            assert missed_inbound(peers, here, port) == {"127.0.0.3:7800"}
            with connected(server, "127.0.0.9"):
                assert missed_inbound(peers, here, port) == set()
            with connected(server, "127.0.0.3"):
                assert missed_inbound(peers, here, port) == set()


def test_agents_at_several_loopback_addresses() -> None:
    """All of them connect from 127.0.0.1, and each has the same port at an address of its own."""
    with socket.create_server(("127.0.0.2", 0)) as server, socket.socket() as other:
        port = server.getsockname()[1]
        other.bind(("127.0.0.3", port))
        other.listen()
        peers = [f"127.0.0.1:{port}", f"127.0.0.3:{port}"]
        with connected(other, "127.0.0.1", "127.0.0.1"), connected(server, "127.0.0.1"):
            assert missed_inbound(peers, "127.0.0.2", port) == {peers[1]}
            with connected(server, "127.0.0.1"):
                assert missed_inbound(peers, "127.0.0.2", port) == set()


@needs_ipv6
@pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="needs a socket for IPv4 and IPv6")
def test_by_ipv6_and_by_ipv4_at_one_socket() -> None:
    """An IPv4 peer of a dual-stack socket has its IPv4 address."""
    with socket.create_server(("::", 0), family=socket.AF_INET6, dualstack_ipv6=True) as server:
        port = server.getsockname()[1]
        with ExitStack() as stack:
            for host in ("127.0.0.1", "::1"):
                stack.enter_context(socket.create_connection((host, port), 10))
                stack.enter_context(server.accept()[0])
            hosts = map(ipaddress.ip_address, ("127.0.0.1", "::1"))
            assert connected_at("::", port) == dict.fromkeys(hosts, 1)


@pytest.mark.parametrize("first", [2, 0], ids=["repeated", "skipped"])
def test_a_row_of_a_table_that_changes_while_it_is_read(first, monkeypatch):
    rows, copies = inbound._rows, [first]

    def disturbed():
        return list(rows()) * (copies.pop() if copies else 1)

    with socket.create_server(("127.0.0.1", 0)) as server, connected(server, "127.0.0.2"):
        monkeypatch.setattr(inbound, "_rows", disturbed)
        found = connected_at(*server.getsockname())

    assert found == {ipaddress.ip_address("127.0.0.2"): 1}


def test_the_agent_goes_on_while_the_tables_are_read():
    with Cluster("b") as cluster:
        agent = cluster.start("a", program="tests.agent.programs.endless_table")
        cluster.wait_acquainted()
        with agent.raw() as asker:
            asker.send("examine")
            agent.logged("reading the table")

            assert asker.states() == {"a": "alive", "b": "alive"}


@pytest.mark.parametrize("look", [0, 3])
async def test_a_brief_connection_of_a_stranger_hides_no_missing_peer(look, monkeypatch):
    """A port check, for instance, or the dial of another doctor."""
    looks, peer = itertools.count(), "10.0.0.2:7800"

    def connections(_host, port):
        return Counter([ipaddress.ip_address("10.0.0.9")] * (port == 7800 and next(looks) == look))

    monkeypatch.setattr(inbound, "connected_at", connections)
    monkeypatch.setattr(inbound, "WAIT_SECONDS", 0.2)
    monkeypatch.setattr(inbound, "PAUSE_SECONDS", 0)

    assert await never_connected([peer], Endpoint("10.0.0.1", 7800)) == {7800: {peer}, 7801: {peer}}

"""The incoming connections of peers, as the kernel reports them.

Each peer has a connection to both ports of an agent. A missing one shows that a firewall blocks it,
which nothing else can detect. A peer may connect from another address than the advertised one, so
no peer counts as missing while there is a connection from an unknown address. Agents on loopback
all connect from 127.0.0.1, so these are only counted.
"""

import asyncio
import ipaddress
import sys
from collections import Counter
from collections.abc import Collection, Iterator
from itertools import count

from discoagent.endpoints import Endpoint, IpAddress, is_literal, parse, parse_ip
from discoagent.system import ports

ESTABLISHED = "01"  # include/net/tcp_states.h
UNSPECIFIED = ipaddress.ip_address("0.0.0.0")  # noqa: S104 - it is compared only
WAIT_SECONDS, PAUSE_SECONDS = 3.0, 0.15  # for a connection, and between two looks


async def never_connected(peers: Collection[str], bind: Endpoint) -> dict[int, set[str]]:
    """Return for both our ports the peers that have no connection to it.

    New peers get a moment to connect. Two looks in a row must agree, because a stranger's brief
    connection, such as a port check, would stand for any peer.
    """
    found = {port: set(peers) for port in (bind.port, bind.port + 1)}
    before = {port: set(peers) for port in found}
    loop = asyncio.get_running_loop()
    until = loop.time() + WAIT_SECONDS
    for look in count():
        last = look > 0 and loop.time() >= until
        for port, missed in found.items():
            if missed:
                now = await asyncio.to_thread(missed_inbound, peers, bind.host, port)
                missed.intersection_update(now | before[port])
                before[port] = now
        if last or not any(found.values()):
            break
        await asyncio.sleep(PAUSE_SECONDS)
    return found


def missed_inbound(peers: Collection[str], host: str, port: int) -> set[str]:
    """Return the endpoints of the peers that have no connection to this address of ours.

    Call it in a thread: on a host with many sockets it takes longer than heartbeats may pause.
    """
    connected = connected_at(host, port)
    hosts = {peer: parse(peer).host for peer in peers}
    at = {peer: parse_ip(each) for peer, each in hosts.items() if is_literal(each)}
    missing = {peer for peer, address in at.items() if address not in connected}
    on_loopback = {peer for peer, address in at.items() if address.is_loopback}
    if sum(connected[it] for it in connected if it.is_loopback) >= len(on_loopback):
        missing -= on_loopback
    unknown = [it for it in connected.keys() - at.values() if not it.is_loopback]
    return set() if unknown else missing


def connected_at(host: str, port: int) -> Counter[IpAddress]:
    """Return the number of connections to this address of this host, by source address."""
    own = parse_ip(host) if is_literal(host) else UNSPECIFIED
    found: Counter[IpAddress] = Counter()
    # The kernel writes a table page by page, and may repeat or skip a row if it changes meanwhile.
    for local, remote in _established(port) | _established(port):
        if own.is_unspecified or own == _read(local):
            found[_read(remote.partition(":")[0])] += 1
    return found


def _established(port: int) -> set[tuple[str, str]]:
    """Return our address and the other end of each connection at a port, as in the tables."""
    found = set()
    end = f":{port:04X}"
    for row in _rows():
        if end in row:  # quicker than to split each row
            _, local, remote, state = row.split(None, 4)[:4]
            if state == ESTABLISHED and local.endswith(end):
                found.add((local.removesuffix(end), remote))
    return found


def _rows() -> Iterator[str]:
    """Yield a row for each TCP socket of this host."""
    for table in ports.TABLES:
        yield from ports.rows(table)


def _read(text: str) -> IpAddress:
    """Parse an address in the format of proc(5): 32-bit words in the machine's byte order."""
    raw = bytes.fromhex(text)
    words = (raw[at : at + 4] for at in range(0, len(raw), 4))
    return parse_ip(b"".join(_native(word) for word in words))


def _native(word: bytes) -> bytes:
    return int.from_bytes(word, "big").to_bytes(4, sys.byteorder)

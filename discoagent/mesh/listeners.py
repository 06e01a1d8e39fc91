"""The agent's two ports: listening sockets that the agent owns and passes to libzmq.

So a port stays open, and the kernel queues new connections, while libzmq closes and reopens it.

The kernel also bounds what a subscriber may send. libzmq stores each byte of a subscription as 46
bytes of a tree, and a call on the socket returns only when it has read all of them: a flood of half
a second, from any host, blocked an agent for 6 s and took 2 GB. An honest subscriber sends less
than `SUBSCRIBER_BYTES_MAX` over a whole connection. The limit is a socket filter on the sequence
numbers of TCP (`man 7 socket`, SO_ATTACH_FILTER), counted from the one that began the connection.
"""

import contextlib
import errno
import os
import random
import socket as tcp_socket
import struct
from array import array

import zmq

from discoagent.endpoints import PORT_MAX, Endpoint, addresses, is_literal
from discoagent.errors import Conflict, DiscoError, InvalidRequest, Refused

PAIR_ATTEMPTS = 1000  # beside many connections, few ports in a row are free
KERNEL_ATTEMPTS = 100  # after them, ports are tried that the kernel does not give to connections
OTHER_PORTS = range(10_000, 32_768)
BACKLOG = 1024  # a whole cluster may dial at once
SUBSCRIBER_BYTES_MAX = 1024  # greeting, handshake and one subscription take half of it
HANDSHAKE_PACKET_BYTES_MAX = 512  # each of its packets has less; a flood's soon have more

_TCP_SAVE_SYN, _TCP_SAVED_SYN, _SO_ATTACH_FILTER = 27, 28, 26  # <linux/tcp.h>, <asm/socket.h>
_HEADERS_BYTES_MAX = 256
_ALL, _NOTHING = (0x06, 0, 0, 0xFFFFFFFF), (0x06, 0, 0, 0)
_PAYLOAD = (  # A = the packet's length - its TCP header's
    (0x30, 0, 0, 12),  # A = the byte that holds the header's length in words
    (0x74, 0, 0, 4),
    (0x64, 0, 0, 2),
    (0x07, 0, 0, 0),  # X = A
    (0x80, 0, 0, 0),  # A = the packet's length
    (0x1C, 0, 0, 0),  # A -= X
)


class BindError(Conflict):
    """A port of the mesh is taken; the message names the address and the system's reason."""

    default_kind = "port"


class Listeners:
    """The listening sockets of the ROUTER and, on the next port, of the PUB."""

    def __init__(self, bind: Endpoint) -> None:
        """Listen. Port 0: a free pair. A name: its first IPv4 address, else its first.

        Raises BindError if a port is taken, Refused if it may not be had, InvalidRequest if this
        host has no such address.
        """
        host = _bind_address(bind)
        for attempt in range(PAIR_ATTEMPTS if bind.port == 0 else 1):
            wanted = bind.port if attempt < KERNEL_ATTEMPTS else random.choice(OTHER_PORTS)  # noqa: S311
            try:
                self._router = _listen(host, wanted, "ROUTER")
            except BindError:
                if bind.port != 0:
                    raise
                continue
            port = self._router.getsockname()[1]
            try:
                if port <= PORT_MAX:
                    self._publisher = _listen(host, port + 1, "PUB", held_back=True)
                    self.bound = Endpoint(host, port)
                    return
            except DiscoError as error:
                if bind.port != 0 or not isinstance(error, BindError):
                    self._router.close()
                    raise
            self._router.close()
        raise BindError(
            f"bind: cannot listen on {bind}: no two free ports in a row in {PAIR_ATTEMPTS} "
            "attempts",
            field="bind",
        )

    def lend(self, router: "zmq.Socket[bytes]", publisher: "zmq.Socket[bytes]") -> None:
        """Let these sockets accept the connections, those that wait already included."""
        for socket, listener in ((router, self._router), (publisher, self._publisher)):
            socket.set(zmq.USE_FD, os.dup(listener.fileno()))
            socket.bind("tcp://127.0.0.1:0")  # libzmq reads the descriptor's own address

    def close(self) -> None:
        """Close both; libzmq closes what it was lent."""
        self._router.close()
        self._publisher.close()


def _bind_address(bind: Endpoint) -> str:
    if is_literal(bind.host):
        return bind.host
    try:
        found = addresses(bind)
    except OSError as error:
        raise InvalidRequest(f"bind: cannot listen on {bind}: {error}", field="bind") from error
    return next((address.host for address in found if ":" not in address.host), found[0].host)


def _listen(host: str, port: int, role: str, *, held_back: bool = False) -> tcp_socket.socket:
    """Return a listening socket; `held_back`: only a handshake is read before `admit`."""
    family = tcp_socket.AF_INET6 if ":" in host else tcp_socket.AF_INET
    listener = tcp_socket.socket(family, tcp_socket.SOCK_STREAM)
    try:
        listener.settimeout(0)  # libzmq never waits for a connection that has gone
        listener.setsockopt(tcp_socket.SOL_SOCKET, tcp_socket.SO_REUSEADDR, 1)
        if family == tcp_socket.AF_INET6:
            listener.setsockopt(tcp_socket.IPPROTO_IPV6, tcp_socket.IPV6_V6ONLY, 0)
        address = tcp_socket.getaddrinfo(host, port, family, tcp_socket.SOCK_STREAM)[0][4]
        listener.bind(address)
        if held_back:
            _hold_back(listener)
        listener.listen(BACKLOG)
    except OSError as error:
        listener.close()
        raise bind_error(Endpoint(host, port), role, error.errno or 0) from error
    return listener


def bind_error(at: Endpoint, role: str, code: int) -> DiscoError:
    """Return the error for an address that the system refuses with this errno."""
    text = f"bind: cannot listen on {at} ({role}): {os.strerror(code)}"
    match code:
        case errno.EADDRNOTAVAIL:
            return InvalidRequest(text, field="bind")
        case errno.EACCES | errno.EPERM:
            return Refused(text, kind="permission", field="bind")
        case _:
            return BindError(text, field="bind")


def _hold_back(listener: tcp_socket.socket) -> None:
    """Have new connections take only what a handshake needs until `admit`.

    If they dropped the handshake as well, the peer would repeat it after 0.2 s at the earliest, and
    less and less often to a busy agent.
    """
    with contextlib.suppress(OSError):  # a sandbox whose kernel is not Linux's: no limit there
        listener.setsockopt(tcp_socket.IPPROTO_TCP, _TCP_SAVE_SYN, 1)
        _attach(listener, *_PAYLOAD, (0x25, 1, 0, HANDSHAKE_PACKET_BYTES_MAX), _ALL, _NOTHING)


def admit(subscriber: tcp_socket.socket) -> bool:
    """Let a subscriber send its bytes; False if the kernel does not know how it began.

    That is so of a connection made with a SYN cookie. Its peer has to connect again.
    """
    try:
        headers = subscriber.getsockopt(tcp_socket.IPPROTO_TCP, _TCP_SAVED_SYN, _HEADERS_BYTES_MAX)
    except OSError:
        return True  # nothing was held back
    if not headers:
        return False
    network_header = 40 if headers[0] >> 4 == 6 else (headers[0] & 15) * 4
    began = struct.unpack_from("!I", headers, network_header + 4)[0]
    _attach(
        subscriber,
        *_PAYLOAD,
        (0x15, 6, 0, 0),  # take all acknowledgements, or the peer never sees the connection end
        (0x07, 0, 0, 0),  # X = the payload's length
        (0x20, 0, 0, 4),  # A = the sequence number
        (0x0C, 0, 0, 0),  # A += X
        (0x14, 0, 0, (began + 1) % 2**32),  # A -= the number of the first byte
        (0x25, 0, 1, SUBSCRIBER_BYTES_MAX),
        _NOTHING,
        _ALL,
    )
    return True


def _attach(end: tcp_socket.socket, *program: tuple[int, int, int, int]) -> None:
    """Have the kernel run this program (`struct sock_filter` each) on what a socket receives."""
    code = array("B", b"".join(struct.pack("=HBBI", *each) for each in program))
    where, _ = code.buffer_info()
    end.setsockopt(
        tcp_socket.SOL_SOCKET, _SO_ATTACH_FILTER, struct.pack("@HP", len(program), where)
    )

"""The user at the other end of a TCP connection on this host, as the kernel reports it."""

import socket
from struct import Struct
from typing import Any

from discoagent.endpoints import parse_ip

# <linux/netlink.h>, <linux/sock_diag.h>, <linux/inet_diag.h>
NETLINK_SOCK_DIAG, SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST = 4, 20, 1
ANY_STATE = NO_COOKIE = 0xFFFF_FFFF
_HEADER = Struct("=IHHII")  # nlmsghdr: length, type, flags, number, port
_REQUEST = Struct("=4BI")  # inet_diag_req_v2: family, protocol, extensions, padding, states
_ADDRESSES = Struct("!HH16s16s")  # inet_diag_sockid: ports and addresses of both ends
_REST = Struct("=III")  # its interface, and the cookie
_OWNER = Struct("=II")  # at the end of inet_diag_msg: uid, inode
_ADDRESSES_AT = _HEADER.size + 4
_OWNER_AT = _ADDRESSES_AT + _ADDRESSES.size + _REST.size + 12
ANSWER_BYTES = 4_096

SocketAddress = tuple[Any, ...]


def uid_of_peer(own: SocketAddress, peer: SocketAddress) -> int | None:
    """Return the uid that owns the other end of a TCP connection on this host, or None.

    `own` and `peer` are the addresses of the two ends, as `getsockname` and `getpeername` return
    them. The kernel reports the owner of a socket by sock_diag(7). A socket that its process has
    closed has no owner any more, and the kernel reports root: so a socket without an inode counts
    as unknown.
    """
    source, target = parse_ip(peer[0]).packed, parse_ip(own[0]).packed
    family = socket.AF_INET if len(source) == 4 else socket.AF_INET6
    request = _REQUEST.pack(family, socket.IPPROTO_TCP, 0, 0, ANY_STATE)
    request += _ADDRESSES.pack(peer[1], own[1], source, target) + _REST.pack(
        0, NO_COOKIE, NO_COOKIE
    )
    header = _HEADER.pack(_HEADER.size + len(request), SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST, 1, 0)
    try:
        with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_SOCK_DIAG) as kernel:
            kernel.send(header + request)
            answer = kernel.recv(ANSWER_BYTES)
    except OSError:  # a sandbox without AF_NETLINK
        return None
    if _HEADER.unpack_from(answer)[1] != SOCK_DIAG_BY_FAMILY or len(answer) < _OWNER_AT + 8:
        return None
    ports = _ADDRESSES.unpack_from(answer, _ADDRESSES_AT)[:2]
    uid, inode = _OWNER.unpack_from(answer, _OWNER_AT)
    # Where no connection fits, the kernel looks for a socket that listens on the port.
    return int(uid) if inode and ports == (peer[1], own[1]) else None

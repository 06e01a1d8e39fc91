"""The network interfaces on which this host can send an IPv4 broadcast: netdevice(7)."""

import array
import contextlib
import fcntl
import socket
import struct
from typing import NamedTuple

SIOCGIFCONF, SIOCGIFFLAGS, SIOCGIFINDEX = 0x8912, 0x8913, 0x8933  # <linux/sockios.h>
_USABLE = 0x1 | 0x2 | 0x40  # IFF_UP, IFF_BROADCAST and IFF_RUNNING
_IFCONF = struct.Struct("iP")
_IFREQ_BYTES = struct.calcsize("16sLLHBBB0L")  # a name, and the largest part of the union
_NAME, _ADDRESS = slice(0, 16), slice(20, 24)


class Interface(NamedTuple):
    """An interface with one of its addresses."""

    number: int
    name: str
    address: str


def broadcasting(probe: socket.socket) -> list[Interface]:
    """Return each IPv4 address of the interfaces that can broadcast now. Raises OSError."""
    size, _ = _IFCONF.unpack(fcntl.ioctl(probe, SIOCGIFCONF, _IFCONF.pack(0, 0)))
    table = array.array("B", bytes(size + _IFREQ_BYTES))
    asked = _IFCONF.pack(len(table), table.buffer_info()[0])
    size, _ = _IFCONF.unpack(fcntl.ioctl(probe, SIOCGIFCONF, asked))
    found = []
    for start in range(0, size, _IFREQ_BYTES):
        request = table[start : start + _IFREQ_BYTES].tobytes()
        with contextlib.suppress(OSError):  # it was removed meanwhile
            (flags,) = struct.unpack_from("H", fcntl.ioctl(probe, SIOCGIFFLAGS, request), 16)
            (number,) = struct.unpack_from("i", fcntl.ioctl(probe, SIOCGIFINDEX, request), 16)
            if flags & _USABLE == _USABLE:
                name = request[_NAME].partition(b"\0")[0].decode(errors="replace")
                found.append(Interface(number, name, socket.inet_ntoa(request[_ADDRESS])))
    return found

"""ZMTP 3, the protocol of ZeroMQ sockets, on the local socket (RFC 23/ZMTP). Pure.

The agent accepts local connections without libzmq. libzmq's ipc listener aborts the process if no
file descriptor is left (`ipc_listener.cpp` does not expect EMFILE), cannot use connections that
were accepted elsewhere (ZMQ_USE_FD is for listening sockets), and limits unread answers by their
number, not by their size. NULL is the only security mechanism.

Any ZeroMQ DEALER can be the client. Our own library needs none: libzmq would pass each request and
each answer through a thread of its own, which takes longer than the agent needs for a query.
"""

from struct import Struct

_MORE, _LONG, _COMMAND = 1, 2, 4
_SIGNATURE = b"\xff\0\0\0\0\0\0\0\1\x7f"
_MECHANISM = b"NULL".ljust(20, b"\0")
_GREETING_BYTES = 64
_READY = b"\5READY"
_PING, _PONG = b"\4PING", b"\4PONG"
_PING_TTL_BYTES = 2
_PING_CONTEXT_BYTES_MAX = 16
_short_header, _long_header = Struct(">BB").pack, Struct(">BQ").pack


class ProtocolError(ValueError):
    """The other end sent malformed ZMTP 3, or a message that is too large."""


def framed(message: bytes) -> bytes:
    """Return a message of one frame in its encoded form."""
    size = len(message)
    return (_short_header(0, size) if size < 256 else _long_header(_LONG, size)) + message


def _command(body: bytes) -> bytes:
    return _short_header(_COMMAND, len(body)) + body


def _opening(socket_type: bytes) -> bytes:
    greeting = (_SIGNATURE + b"\3\1" + _MECHANISM).ljust(_GREETING_BYTES, b"\0")
    return greeting + _command(
        _READY + b"\x0bSocket-Type\0\0\0\6%b\x08Identity\0\0\0\0" % socket_type
    )


OPENING, CLIENT_OPENING = _opening(b"ROUTER"), _opening(b"DEALER")
"""Each end's part of the handshake, which is sent without waiting for the other one."""


class MessageReader:
    """Splits the data of one connection into messages.

    `ready`: the handshake is complete. `more`: there is data that `next` has not examined.
    `replies` has answers of the protocol itself; the caller sends and clears them.
    """

    __slots__ = (
        "_at",
        "_begun",
        "_data",
        "_greeted",
        "_several",
        "_size_max",
        "_wanted",
        "more",
        "ready",
        "replies",
    )

    def __init__(self, size_max: int) -> None:
        """`size_max` is the maximum size of a frame in bytes."""
        self.ready = self.more = False
        self.replies: list[bytes] = []
        self._size_max = size_max
        self._greeted = False
        self._several = False
        self._data = b""
        self._at = 0  # the offset of the first unread byte
        self._begun = bytearray()  # an incomplete frame
        self._wanted = 0  # the size that it needs at least

    @property
    def held(self) -> int:
        """The number of bytes that are stored here."""
        return len(self._data) - self._at + len(self._begun)

    def feed(self, data: bytes) -> None:
        """Add data. Call it only after `next` has returned None."""
        if self._begun:
            self._begun += data
            if len(self._begun) < self._wanted:
                return
            data = bytes(self._begun)
            self._begun = bytearray()
        self._data, self._at = data, 0
        self.more = True

    def next(self) -> bytes | None:
        """Return the next complete message, or None. A message of several frames becomes b"".

        Raises ProtocolError.
        """
        message = self._next()
        self.more = self._at < len(self._data)
        return message

    def _next(self) -> bytes | None:
        data = self._data
        end = len(data)
        while self._at < end:
            if not self._greeted:
                if not self._read_greeting():
                    break
                continue
            at = self._at
            flags = data[at]
            start = at + (9 if flags & _LONG else 2)
            size = int.from_bytes(data[at + 1 : start], "big") if start <= end else 0
            if size > self._size_max:
                raise ProtocolError(f"a frame of {size} bytes, {self._size_max} are allowed")
            if start + size > end:
                self._keep(start + size - at)
                break
            self._at = start + size
            frame = data[start : self._at]
            if not flags & ~_LONG and self.ready and not self._several:  # the usual case
                return frame
            if self._ends_several(flags, frame):
                return b""
        return None

    def _keep(self, wanted: int) -> None:
        """Store an incomplete frame until the rest arrives."""
        self._begun += self._data[self._at :]
        self._wanted = wanted
        self._data, self._at = b"", 0

    def _read_greeting(self) -> bool:
        """Read the greeting; return False if it is incomplete."""
        told = self._data[:_GREETING_BYTES]
        if told[0] != _SIGNATURE[0] or told[9:10] not in (b"", _SIGNATURE[9:]):
            raise ProtocolError("not ZeroMQ")
        if told[10:11] and told[10] < 3:
            raise ProtocolError(f"ZMTP {told[10]}; the agent needs ZMTP 3, as in libzmq 4")
        if len(told) < _GREETING_BYTES:
            self._keep(len(told) + 1)
            return False
        if told[12:32] != _MECHANISM:
            raise ProtocolError("it asks for a security mechanism; the local socket has none")
        self._greeted = True
        self._at = _GREETING_BYTES
        return True

    def _ends_several(self, flags: int, frame: bytes) -> bool:
        """Read a command, or one frame of several; return whether it was the last of them."""
        if flags & ~(_MORE | _LONG | _COMMAND) or (flags & _COMMAND and flags & _MORE):
            raise ProtocolError(f"a frame with the flags {flags:#x}")
        if flags & _COMMAND:
            self._obey(frame)
            return False
        if not self.ready:
            raise ProtocolError("a message before the handshake")
        ended = self._several and not flags & _MORE
        self._several = bool(flags & _MORE)
        return ended

    def _obey(self, command: bytes) -> None:
        if command.startswith(_PING):
            context = command[len(_PING) + _PING_TTL_BYTES :][:_PING_CONTEXT_BYTES_MAX]
            self.replies.append(_command(_PONG + context))
        elif not self.ready:
            if not command.startswith(_READY):
                raise ProtocolError("no READY")
            self.ready = True

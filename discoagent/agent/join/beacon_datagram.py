"""The datagram of a beacon, and its signature. Pure.

    8 bytes   random
    2 bytes   the port of the sender's `bind`, in network order
    16 bytes  the start of HMAC-SHA256 over these ten bytes and the sender's four of its address

Later bytes are ignored, so a later release can append fields. The datagram has no name, and a copy
that is sent from another address is invalid. It has no time either, because clocks are wrong at a
first boot; a repeated one causes at most a Hello to its first sender.
"""

import hmac
import struct
from collections.abc import Iterable

from discoagent.endpoints import PORT_MAX
from discoagent.model.cluster_key import ClusterKey

NONCE_BYTES, SIGNATURE_BYTES = 8, 16
_SIGNED = struct.Struct(f"!{NONCE_BYTES}sH")
DATAGRAM_BYTES = _SIGNED.size + SIGNATURE_BYTES
_PURPOSE = b"discoagent beacon 1:"


def signing_key(key: ClusterKey, cluster: str) -> bytes:
    """Return the key of the signatures, which differs between clusters that share a key."""
    return hmac.digest(key.secret, _PURPOSE + cluster.encode(), "sha256")


def signed(key: bytes, nonce: bytes, address: bytes, port: int) -> bytes:
    """Return the datagram of the agent at this packed IPv4 address and port."""
    head = _SIGNED.pack(nonce, port)
    return head + _signature(key, head, address)


def verified_port(datagram: bytes, address: bytes, keys: Iterable[bytes]) -> int | None:
    """Return the port in a datagram from this address; None unless one of the keys signed it."""
    if len(datagram) < DATAGRAM_BYTES:
        return None
    head, signature = datagram[: _SIGNED.size], datagram[_SIGNED.size : DATAGRAM_BYTES]
    if not any(hmac.compare_digest(signature, _signature(key, head, address)) for key in keys):
        return None
    port: int = _SIGNED.unpack(head)[1]
    return port if 0 < port <= PORT_MAX else None


def _signature(key: bytes, head: bytes, address: bytes) -> bytes:
    return hmac.digest(key, head + address, "sha256")[:SIGNATURE_BYTES]

"""Fixed-size digests of sets, updated in O(1) by one XOR a change.

Equal sets have equal digests. Only agents that trust each other compare them, so 64 bits of a good
mixer suffice: a chance collision delays one repair until the next change.
"""

from functools import lru_cache
lazy from hashlib import blake2b  # it maps OpenSSL, which few applications need

_MASK = (1 << 64) - 1


def hashed(raw: bytes, size: int, *, key: bytes = b"", purpose: bytes = b"") -> bytes:
    """Return the BLAKE2b hash of `raw`, `size` bytes long."""
    return blake2b(raw, digest_size=size, key=key, person=purpose).digest()


def fingerprint(key: bytes) -> str:
    """Return 16 hexadecimal digits that name a key."""
    return hashed(key, 8, purpose=b"discoagent-print").hex()


def name_hash(name: str) -> int:
    """Return the 8-byte hash that stands for the name of a node or cluster in heartbeats."""
    return int.from_bytes(hashed(name.encode(), 8), "big")


def mix(value: int) -> int:
    """Spread a number over 64 bits (splitmix64's finalizer: Steele, Lea, Flood, OOPSLA 2014)."""
    value = (value + 0x9E3779B97F4A7C15) & _MASK
    value = ((value ^ (value >> 30)) * 0xBF58476D1CE4E5B9) & _MASK
    value = ((value ^ (value >> 27)) * 0x94D049BB133111EB) & _MASK
    return value ^ (value >> 31)


@lru_cache(maxsize=1024)  # it is the same for each change of a node
def _member_share(node_hash: int, incarnation: int) -> int:
    return mix(node_hash ^ mix(incarnation))


class Digests:
    """The set digest over (node, incarnation), and the vector digest, which adds the clocks."""

    __slots__ = ("_parts", "set", "vector")

    def __init__(self) -> None:
        self.set = 0
        self.vector = 0
        self._parts: dict[str, tuple[int, int]] = {}

    def count(self, node: str, node_hash: int, incarnation: int, clock: int) -> None:
        """Add a node to both digests, or replace its former share."""
        member = _member_share(node_hash, incarnation)
        vector = mix(member ^ mix(clock))
        self.drop(node)
        self._parts[node] = (member, vector)
        self.set ^= member
        self.vector ^= vector

    def drop(self, node: str) -> None:
        """Remove a node from both digests."""
        member, vector = self._parts.pop(node, (0, 0))
        self.set ^= member
        self.vector ^= vector

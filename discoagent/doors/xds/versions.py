"""The version of a response, in which a door leaves a note for its successor. Pure.

A client that reconnects tells its last version, but not its endpoints. So the version lists digests
of the names that have endpoints on other nodes. A new door whose agent lacks its peers leaves those
lists alone. If two digests collide, one list too many waits for the peers.
"""

from collections.abc import Iterable
from zlib import crc32

EMPTY = "0"  # of a response without resources
_DIGESTS = 4_096


def version(nonce: str, remote_names: Iterable[str]) -> str:
    """Return the version of a response."""
    return ".".join((nonce, *set(map(_digest, remote_names))))


def remote_among(names: Iterable[str], last_version: str) -> set[str]:
    """Return the names for which a client with this version has endpoints on other nodes."""
    digests = set(last_version.split(".", _DIGESTS)[1:])
    return {it for it in names if _digest(it) in digests}


def _digest(name: str) -> str:
    return f"{crc32(name.encode()) % _DIGESTS:x}"

"""Tells the state of this host from a copy of another host's state. Pure."""

from collections.abc import Iterable
from itertools import batched
from zlib import crc32

from discoagent.store.rows import StoredEntry

_HASH_BYTES = 4  # few, because each change writes their row


def pack_hardware(machine_id: str, addresses: Iterable[str]) -> bytes:
    """Return the hash of a machine id, followed by those of the host's network addresses."""
    parts = machine_id, *sorted(addresses)
    return b"".join(crc32(it.encode()).to_bytes(_HASH_BYTES) for it in parts)


def is_same_host(
    mark: StoredEntry, *, machine: int | None, hardware: bytes | None, boot: int | None
) -> bool:
    """Return whether this host has written the row of a member record. None: it is unknown.

    Cards may have been added, or removed. One shared address is not enough, because copies may
    share a fixed one. Neither is the same boot, which containers may share.

    Within one boot, a copy with another machine id counts as this host unless its addresses differ.
    Two hosts with neither a machine id nor an address cannot be told apart, even across boots.
    """
    is_same_boot = boot is not None and mark.boot == boot
    if hardware is None or mark.hardware is None:  # releases up to 0.20.0 store none
        return is_same_boot or (machine is not None and mark.machine == machine)
    (our_id, ours), (its_id, its) = _unpack(hardware), _unpack(mark.hardware)
    if not (ours <= its or its <= ours):
        return False
    return is_same_boot or (our_id == its_id and bool(ours) == bool(its))


def _unpack(hardware: bytes) -> tuple[bytes, set[bytes]]:
    addresses = batched(hardware[_HASH_BYTES:], _HASH_BYTES, strict=False)
    return hardware[:_HASH_BYTES], set(map(bytes, addresses))

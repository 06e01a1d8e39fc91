"""Quotas of local users: how many of this node's entries each may have, and how many bytes."""

from collections import Counter
from collections.abc import Callable

from discoagent.agent.local_api.refusals import OverQuota
from discoagent.core.chain import Chain
from discoagent.core.entry import Entry
from discoagent.core.limits import (
    ENTRIES_BYTES_PER_USER_MAX,
    ENTRIES_PER_NODE_MAX,
    ENTRIES_PER_USER_MAX,
)
from discoagent.model.instance import unpack_owner

MIB = 1024 * 1024


class UserShares:
    """Counts the entries of each user. Restored entries are included, as of the first check."""

    def __init__(self, own: Chain, whole_of: Callable[[Entry], Entry]) -> None:
        """`own` is the chain of this node; `whole_of` adds what one of its entries conceals."""
        self._own = own
        self._whole_of = whole_of
        self._entries: Counter[int] | None = None
        self._bytes: Counter[int] = Counter()

    def check(self, field: str, owner: bytes) -> None:
        """Raise OverQuota if this node, or the owner's user, has the maximum of entries."""
        if len(self._own) > ENTRIES_PER_NODE_MAX:
            raise OverQuota(
                f"{field}: this node has {len(self._own)} entries, the maximum is "
                f"{ENTRIES_PER_NODE_MAX}",
                field=field,
            )
        uid = unpack_owner(owner).uid
        held = self._counted()[uid]
        if held >= ENTRIES_PER_USER_MAX:
            raise OverQuota(
                f"{field}: uid {uid} has {held} entries on this node, the maximum for one user: "
                "deregister some",
                field=field,
            )

    def add(self, owner: bytes, size: int) -> None:
        """Count a new entry of so many bytes. Raises as `check_growth`."""
        uid = unpack_owner(owner).uid
        self.check_growth(uid, size)
        self._counted()[uid] += 1
        self._bytes[uid] += size

    def check_growth(self, uid: int, growth: int) -> None:
        """Raise OverQuota if the user's entries become too large by so many bytes."""
        self._counted()
        if growth > 0 and self._bytes[uid] + growth > ENTRIES_BYTES_PER_USER_MAX:
            raise OverQuota(
                f"meta: the entries of uid {uid} on this node have {self._bytes[uid] // MIB} MiB, "
                f"the maximum for one user is {ENTRIES_BYTES_PER_USER_MAX // MIB} MiB: deregister "
                "some",
                field="meta",
            )

    def count(self, before: Entry | None, after: Entry | None) -> None:
        """Count a change of an entry. Call it before the chain has the change."""
        if self._entries is None:
            return
        for entry, sign in ((before, -1), (after, 1)):
            if entry is not None:
                uid = unpack_owner(entry.owner).uid
                self._entries[uid] += sign
                self._bytes[uid] += sign * size_of(entry)

    def _counted(self) -> Counter[int]:
        if self._entries is None:
            self._entries = Counter()
            for entry in self._own:
                if entry.shown:
                    self.count(None, self._whole_of(entry))
        return self._entries


def size_of(entry: Entry) -> int:
    """Return the bytes of an entry that count towards its user's quota."""
    body = entry.body if isinstance(entry.body, bytes) else b""
    return len(entry.name) + len(entry.id) + len(entry.owner) + len(body)

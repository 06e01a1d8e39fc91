"""What tells two clusters of one name apart: their keys and their seeds. Pure."""

from collections.abc import Iterable
from typing import NamedTuple

from discoagent.core.digest import name_hash

MOVED = "the key and all of `join` are new, so this host has moved to another cluster"


class ClusterMark(NamedTuple):
    """The fingerprints of a host's cluster keys, and hashes of the entries of its `join`."""

    keys: frozenset[str] = frozenset()
    seeds: frozenset[str] = frozenset()

    @classmethod
    def of(cls, fingerprints: Iterable[str], join: Iterable[str]) -> ClusterMark:
        """Return the mark of these settings. An empty fingerprint stands for no key."""
        seeds = (f"{name_hash(it):x}" for it in join)  # a command's arguments may be secret
        return cls(frozenset(filter(None, fingerprints)), frozenset(seeds))

    @classmethod
    def parse(cls, text: str | None) -> ClusterMark:
        """Return a mark from its stored form. Up to 0.21.0 there is none, and so no move."""
        keys, seeds, *_ = *(text or "").split(";"), ""
        return cls(frozenset(keys.split()), frozenset(seeds.split()))

    def to_text(self) -> str:
        """Return the stored form."""
        return ";".join(" ".join(sorted(it)) for it in self)

    def has_moved_from(self, former: ClusterMark) -> bool:
        """Return whether all keys and all seeds were replaced at once.

        All hosts of a cluster may get a new key or new seeds, so neither alone shows a move.
        Nor does the first handshake: a host that moved earlier would pass for the former cluster.
        """
        has_new_keys = bool(former.keys) and self.keys.isdisjoint(former.keys)
        return has_new_keys and bool(self.seeds) and self.seeds.isdisjoint(former.seeds)

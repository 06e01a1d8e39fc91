"""Decides whether an agent listens with another of its keys, because its peers lack its own. Pure.

A ring travels only over connections that its sender has made. A host that listens with a retired
key, as one from an old template does, would therefore never learn of the rotation.
"""

from collections.abc import Sequence
from typing import NamedTuple

from discoagent.core.entry import MemberRecord


class OwnKeys(NamedTuple):
    """The keys of this agent as fingerprints, and the digest of its ring."""

    preferred: str  # by its key file and its ring
    others: Sequence[str]
    ring: str
    is_commanded: bool  # `keys use` has chosen the preferred key, perhaps with --force
    is_command_old: bool  # that was before this agent started, so it may have missed a later one
    is_new_host: bool  # it had no peers before, and its key file is unchanged since the start


def usable_fallback(own: OwnKeys, peers: Sequence[MemberRecord]) -> str | None:
    """Return the key of the peers that count, if none of them has the preferred key.

    | situation | the peers that count |
    | --- | --- |
    | `keys use` has chosen the key since the start | none: the others may be stolen |
    | some have another ring, which may be later | these |
    | `keys use` has chosen the key | none |
    | the host is new | those with other keys than ours: the rest may share our template |
    | otherwise | all |
    """
    informed = [it for it in peers if it.ring not in ("", own.ring)]
    if own.is_commanded:
        counted = informed if own.is_command_old else []
    elif own.is_new_host and not informed:
        counted = [it for it in peers if set(it.keys) != {own.preferred, *own.others}]
    else:
        counted = informed or list(peers)
    if any(own.preferred in it.keys for it in counted):
        return None
    in_use = {it.keys[0] for it in counted}
    return next((key for key in own.others if key in in_use), None)


def may_end_fallback(own: OwnKeys, peers: Sequence[MemberRecord]) -> bool:
    """Return whether all peers have the preferred key, or all agree that it is the chosen one."""
    return bool(peers) and all(
        own.preferred in it.keys or (own.is_commanded and it.ring == own.ring) for it in peers
    )

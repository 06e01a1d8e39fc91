"""Which instance an id means if several have it: here an id is unique only for each user.

It means the asker's own instance, else that of root or of a service file, and only then another
user's. The same holds for the ids of checks, where those of the node come after the asker's own.
"""

from collections.abc import Sequence
from enum import IntEnum
from functools import partial

from discoagent.doors.http.registrations import ROOT, is_registered_by, owner_of
from discoagent.model.instance import Instance, is_of_a_file, row_of
from discoagent.model.rows import OWNER, Row


class Claim(IntEnum):
    """The claim of an instance to an id. The lowest one wins."""

    OWN_BY_DOOR = 0
    OWN = 1
    NODE = 2  # only for the id of a check
    ROOT = 3
    FILE = 4  # after root, because the user of a file's instance can change its ids
    OTHER = 5


_OF_NODE = Claim.NODE, "", "", ""


def claim(asker: str | None, instance: Instance) -> Claim:
    """Return the claim of an instance for the user who asks; None: an unknown one."""
    owner = owner_of(instance)
    if owner == asker:
        return Claim.OWN_BY_DOOR if is_registered_by(instance, owner) else Claim.OWN
    if owner == ROOT:
        return Claim.ROOT
    return Claim.FILE if is_of_a_file(row_of(instance)[OWNER]) else Claim.OTHER


def meant(asker: str | None, instances: Sequence[Instance]) -> Instance | None:
    """Return the instance that a user means among those with one id."""
    return min(instances, key=partial(_rank, asker), default=None)


def precedes(asker: str | None, one: Row | None, other: Row | None) -> bool:
    """Return whether a user means the first of two instances with one id; None is the node."""
    ranks = [_OF_NODE if it is None else _rank(asker, Instance.from_row(it)) for it in (one, other)]
    return ranks[0] < ranks[1]


def _rank(asker: str | None, instance: Instance) -> tuple[Claim, str, str, str]:
    """Among equal claims the oldest instance keeps the id."""
    return claim(asker, instance), instance.registered_at, instance.service, instance.id

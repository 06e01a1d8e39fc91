"""Which instance an id means if several have it: here an id is unique only for each user.

It means the asker's own instance, else that of root or of a service file, and only then another
user's. The same holds for the ids of checks, where those of the node come after the asker's own.
"""

from collections.abc import Sequence
from enum import IntEnum

from discoagent.doors.http.registrations import ROOT, is_registered_by, owner_of
from discoagent.model.instance import Instance, is_of_a_file, row_of
from discoagent.model.rows import OWNER


class Claim(IntEnum):
    """The claim of an instance to an id. The lowest one wins."""

    OWN_BY_DOOR = 0
    OWN = 1
    NODE = 2  # only for the id of a check
    ROOT = 3
    FILE = 4  # after root, because the user of a file's instance can change its ids
    OTHER = 5


type Claims = tuple[str, Claim, Claim, tuple[str, ...]]
"""The owner, the claim for that user, the claim for others, and the order among equal claims."""

OF_NODE: Claims = "", Claim.NODE, Claim.NODE, ()


def claims_of(instance: Instance) -> Claims:
    """Return the claims of an instance. Among equal ones, the oldest instance keeps the id."""
    owner = owner_of(instance)
    own = Claim.OWN_BY_DOOR if is_registered_by(instance, owner) else Claim.OWN
    foreign = Claim.FILE if is_of_a_file(row_of(instance)[OWNER]) else Claim.OTHER
    order = instance.registered_at, instance.service, instance.id
    return owner, own, Claim.ROOT if owner == ROOT else foreign, order


def rank(asker: str | None, claims: Claims) -> tuple[Claim, tuple[str, ...]]:
    """Return the claim for the user who asks (None: an unknown one), and the order."""
    owner, own, foreign, order = claims
    return own if owner == asker else foreign, order


def claim(asker: str | None, instance: Instance) -> Claim:
    """Return the claim of an instance for the user who asks."""
    return rank(asker, claims_of(instance))[0]


def meant(asker: str | None, instances: Sequence[Instance]) -> Instance | None:
    """Return the instance that a user means among those with one id."""
    return min(instances, key=lambda it: rank(asker, claims_of(it)), default=None)

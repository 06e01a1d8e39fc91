"""Several registrations of one id."""

import threading
from collections.abc import Iterable
from weakref import WeakValueDictionary

from discoagent.client.registration.held import HeldKey, HeldRegistration, _is_open, _owner_of
from discoagent.client.specs import Spec
from discoagent.model.instance import Body
from discoagent.model.rows import BODY, NODE, Row, is_meta
from discoagent.portability import after_fork_in_child

LATE_SECONDS = 1.0  # for which an instance that came too late stays: its caller may try again

# Over all clients of this process: the newest registration of an id, which alone may end it. Agents
# in two containers can have the same path, so the key includes the node.
_newest: WeakValueDictionary[tuple[str, str, HeldKey], HeldRegistration] = WeakValueDictionary()
_newest_lock = threading.Lock()


def _forget_parent() -> None:
    global _newest_lock  # noqa: PLW0603 - another thread of the parent may have held it
    _newest_lock = threading.Lock()
    _newest.clear()


after_fork_in_child(_forget_parent)


def supersede(path: str, made: Iterable[HeldRegistration]) -> None:
    """Make each of these the successor of an earlier registration of its id on this agent."""
    with _newest_lock:
        for held in made:
            place = (path, held.row[NODE], held.key)
            former = _newest.get(place)
            if former is not None and former is not held:
                former.pass_on(held)
                held.repeats = _has_other_user(former, held)
            _newest[place] = held


def _has_other_user(former: HeldRegistration, held: HeldRegistration) -> bool:
    """Return whether the instance of `held` must stay if that registration is undone."""
    if _is_open(former):
        return held.repeats or former.hold
    return held.repeats and not _was_to_end(former, held.row)


def _was_to_end(former: HeldRegistration, row: Row) -> bool:
    """Return whether this row is the one that `former` was about to remove."""
    if not (former.closing and (former.spec.ends_with_handle or former.deregistered)):
        return False
    if _owner_of(row) != _owner_of(former.row):
        return False
    return is_meta(row) or Body.unpack(row[BODY]).ref == Body.unpack(former.row[BODY]).ref


def claim_late(path: str, held: HeldRegistration, now: float) -> bool:
    """Return whether to end a registration that was answered after its timeout; if so, close it.

    Each call adds a meta, but an instance may be wanted by others: by a handle of this process,
    or because it was there before, or is meant to outlast its client.
    """
    if isinstance(held.spec, Spec):
        if not (held.hold and held.spec.ends_with_client):
            return False
        held.end_at = now + LATE_SECONDS
    with _newest_lock:
        place = (path, held.row[NODE], held.key)
        former = _newest.get(place)
        if held.repeats if former is None else _is_open(former) or _has_other_user(former, held):
            return False
        if former is not None:
            former.pass_on(held)
        _newest[place], held.closing = held, True
    held.renewed = now  # its lease has only just begun
    return True


def endangered(
    made: Iterable[HeldRegistration], ends: Iterable[HeldRegistration]
) -> dict[HeldRegistration, HeldRegistration]:
    """Return the `ends` that have a successor among `made`, each with that successor.

    To the agent both are one instance of one process. If it got the end last, it has removed it.
    """
    new = set(made)
    return {former: newest for former in ends if (newest := former.newest()) in new}

"""Decides which record may end an instance if a process registers one id several times.

The agent sees one instance, however many calls and clients have registered it. So the records of an
id form a chain by `successor`, across all clients of the process, and only the last may end it.
"""

import threading
from collections.abc import Callable, Iterable
from weakref import WeakValueDictionary

from discoagent.client.registration.held import HeldKey, HeldRegistration, Stage, owner_of
from discoagent.client.registration.overlaps import Overlaps
from discoagent.client.specs import Spec
from discoagent.errors import NoInstance
from discoagent.model.instance import packed_ref
from discoagent.model.rows import BODY, NODE, Row, is_meta
from discoagent.portability import after_fork_in_child

LATE_SECONDS = 1.0  # an instance stays so long after a late answer, because its caller may retry

ENDS = Overlaps[HeldRegistration]()
"""The records of all clients whose end is in flight."""

# By socket path, node and key: agents in two containers can have the same path.
_newest: WeakValueDictionary[tuple[str, str, HeldKey], HeldRegistration] = WeakValueDictionary()
_newest_lock = threading.Lock()


def _forget_parent() -> None:
    global _newest_lock  # noqa: PLW0603 - another thread of the parent may have held it
    _newest_lock = threading.Lock()
    _newest.clear()


after_fork_in_child(_forget_parent)


def supersede(
    path: str, confirmed: Iterable[HeldRegistration], *, were_drafts: bool = False
) -> None:
    """Make each record the newest of its id on the agent with this socket path.

    A draft yields instead if a later call was confirmed while its request was in flight.
    """
    with _newest_lock:
        for held in confirmed:
            key = (path, held.row[NODE], held.key)
            former = _newest.get(key)
            if were_drafts and _yield_to(former, held):
                continue
            if former is not None and former is not held:
                pass_on(former, held)
                held.existed_before = _must_stay_if_undone(former, held)
            _newest[key] = held


def yield_to_later_call(path: str, node: str, draft: HeldRegistration) -> bool:
    """Supersede a draft if another client has registered its id since; return whether it has.

    Otherwise the keeper that reconnects last would own the instance, and not the newest call.
    """
    with _newest_lock:
        return _yield_to(_newest.get((path, node, draft.key)), draft)


def _yield_to(newest: HeldRegistration | None, draft: HeldRegistration) -> bool:
    if newest is None or not newest.is_open or newest.serial <= draft.serial:
        return False
    replace_draft(draft, newest)
    return True


def replace_draft(draft: HeldRegistration, successor: HeldRegistration) -> None:
    """Let a later record stand for a draft, also if the later call is cancelled."""
    successor.existed_before |= draft.is_open
    if draft.stage is Stage.SENT:
        successor.mark_sent()
    pass_on(draft, successor)


def pass_on(former: HeldRegistration, successor: HeldRegistration) -> None:
    """Link two records. One that is bound to a process is lost if the owner changes."""
    if former.spec.is_exclusive and former.spec.process != successor.spec.process:
        former.replaced = True
        if former.is_open:
            former.mark_lost(NoInstance(f"{former.name} now belongs to another owner", field="id"))
    former.successor = successor  # last: handles read it without a lock


def _must_stay_if_undone(former: HeldRegistration, held: HeldRegistration) -> bool:
    """Return whether the instance must stay if the call of `held` is undone."""
    if former.is_open:
        return held.existed_before or former.hold  # the keeper may not have restored it yet
    return held.existed_before and not _was_about_to_end(former, held.row)


def _was_about_to_end(former: HeldRegistration, row: Row) -> bool:
    """Return whether this row is the one that the pending end of `former` would have removed."""
    if not (former.closing and _close_removes(former)) or owner_of(row) != owner_of(former.row):
        return False
    return is_meta(row) or packed_ref(row[BODY]) == packed_ref(former.row[BODY])


def _close_removes(held: HeldRegistration) -> bool:
    return held.spec.ends_with_handle or held.deregistered


def abandon(
    held: HeldRegistration, close: Callable[[HeldRegistration], None], *, is_needed: bool
) -> None:
    """Undo a registration whose caller gets no handle, unless the instance existed before.

    `close` schedules the end of a record. `is_needed` keeps the instance in any case.
    """
    held.orphaned = True
    if held.existed_before or is_needed:
        return
    close(held)
    # Cancelled calls complete in any order. Later ones may have stayed only because of this one.
    later = held.successor
    while later is not None and later.orphaned and later.existed_before:
        later.existed_before = False
        close(later)
        later = later.successor
    if later is not None:
        later.existed_before = False


def claim_late(path: str, held: HeldRegistration, now: float) -> bool:
    """Return whether to undo a registration that was answered after its caller gave up.

    If so, the record becomes the newest and is marked as closing; the caller must schedule its end.
    A meta is always undone, because each call adds one. An instance stays if it has an open handle,
    existed before, or is meant to outlast its client.
    """
    if isinstance(held.spec, Spec):
        if not (held.hold and held.spec.ends_with_client):
            return False
        held.end_at = now + LATE_SECONDS
    with _newest_lock:
        key = (path, held.row[NODE], held.key)
        if (former := _newest.get(key)) is not None:
            if former.is_open or _must_stay_if_undone(former, held):
                return False
            pass_on(former, held)
        elif held.existed_before:
            return False
        _newest[key] = held
        held.mark_closing()
    return True


def cancel_delay(held: HeldRegistration) -> None:
    """Let the end of a late registration be sent at once, because its client is closing."""
    held.end_at = 0.0


def begin_end(held: HeldRegistration) -> bool:
    """Return whether the end of a `busy` record may be sent. If so, call `ENDS.finish` after it."""
    ENDS.begin(held)  # first: a new registration either sees this, or has made the record `over`
    if held.over or not _close_removes(held):
        ENDS.finish(held)
        return False
    return True


def endangered(
    confirmed: Iterable[HeldRegistration], ends: Iterable[HeldRegistration]
) -> dict[HeldRegistration, HeldRegistration]:
    """Map each of the `ends` that has a successor among `confirmed` to that successor.

    If the agent executed the end last, it has removed the new instance. So the caller must wait for
    these ends, and then register their successors again.
    """
    new = set(confirmed)
    return {former: newest for former in ends if (newest := former.newest()) in new}

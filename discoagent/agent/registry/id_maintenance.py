"""Keeps the table of ids in maintenance in step with their instances.

| event                                   | the maintenance of the id                          |
| --------------------------------------- | -------------------------------------------------- |
| its process or its lease ends           | stays, unless the process had set it for itself    |
| a static instance is removed            | ends                                               |
| a lease is deregistered, not by `close` | ends                                               |
| the same user registers the id again    | becomes the mode of the new instance               |
| another owner takes the instance over   | goes with it, unless the process had set it itself |

The start and the end of a process ask for no sync: a start of the agent finds out about them.
"""

from collections.abc import Callable, Iterator

from discoagent.agent.host.credentials import process_of, same_identity
from discoagent.agent.local_api.refusals import OverQuota
from discoagent.agent.stored.local_state import LocalState
from discoagent.agent.stored.maintained import IDS_MAX, Maintained, UserKey
from discoagent.consul.names import VIA
from discoagent.core.entry import Entry, Key
from discoagent.model.instance import MAINT, Body, Mode, body_of, unpack_owner


class IdMaintenance:
    """The rules by which a maintenance passes from one instance of an id to the next."""

    def __init__(self, local_state: LocalState, wall_ms: Callable[[], int]) -> None:
        self._local_state = local_state
        self._table = local_state.maintained
        self._wall_ms = wall_ms
        self.in_use = self._table.by_user  # false while no id is in maintenance

    def of(self, entry: Entry) -> Maintained | None:
        """Return the maintenance of a present instance."""
        found = self._table.get(_name(entry.key, entry.owner))
        return found if found is not None and found.absent_ms is None else None

    def absent(self) -> Iterator[tuple[Key, int]]:
        """Yield each id whose next instance will begin in maintenance, with its user."""
        now_ms = self._wall_ms()
        for uid, ids in self._table.by_user.items():
            for key, it in ids.items():
                if it.absent_ms is not None and not it.is_over(now_ms):
                    yield key, uid

    # -- requests

    def check_room(self, entry: Entry) -> None:
        """Raise OverQuota if an instance's user has too many other ids in maintenance."""
        name = _name(entry.key, entry.owner)
        ids, now_ms = self.in_use.get(name.uid, {}), self._wall_ms()
        if len(ids) < IDS_MAX or name.key in ids:
            return
        for key in [key for key, it in ids.items() if it.absent_ms and it.is_over(now_ms)]:
            self._table.set(name._replace(key=key), None)
        if len(ids) >= IDS_MAX:
            raise OverQuota(
                f"id: uid {name.uid} has {len(ids)} ids in maintenance on this node, the maximum "
                "for one user: end some with `maint off ID`; `discoctl doctor` names absent ones",
                field="id",
            )

    def set(self, entry: Entry, mode: Mode | None, *, is_own: bool) -> None:
        """Record the new mode of an instance. `is_own`: its process has set it."""
        former, maintained = self.of(entry), None
        if mode is not None and mode.state == MAINT:
            # A new end of the maintenance keeps the drain that waits for the former one.
            drained = former.drained_owner if former and mode.until_ms is not None else None
            if is_own and former is not None and former.own_process is None:
                maintained = former._replace(drained_owner=drained)  # it is for the successors
            else:
                via = http_user(Body.unpack(body_of(entry)))
                maintained = Maintained(mode, via, entry.owner if is_own else None, drained)
        if maintained is not None or former is not None:
            self._request(_name(entry.key, entry.owner), maintained)

    def set_drain(self, entry: Entry, *, on: bool) -> None:
        """Record whether an instance must drain when its maintenance is over."""
        if (it := self.of(entry)) is not None:
            drained = it._replace(drained_owner=entry.owner if on else None)
            is_process = process_of(entry.owner) is not None  # it drains at each restart
            change = self._table.set if is_process else self._request
            change(_name(entry.key, entry.owner), drained)

    def end_absent(self, name: UserKey) -> None:
        """End the maintenance of an id that has no instance."""
        self._request(name, None)

    def deregistered(self, entry: Entry) -> None:
        """End the maintenance of a lease that a request removes."""
        self.set(entry, None, is_own=False)
        if (interim := self._local_state.interim) is not None:
            interim.note_mode(entry.key, MAINT, None)

    def require_sync(self) -> None:
        """Have the last change of a maintenance synced, even if the table lacks it."""
        self._table.needs_sync = True

    def _request(self, name: UserKey, maintained: Maintained | None) -> None:
        if maintained != self._table.get(name):
            self._table.set(name, maintained)
            self.require_sync()

    # -- the instances of an id

    def first_mode(
        self, key: Key, owner: bytes, body: Body, before: Entry | None = None
    ) -> Mode | None:
        """Return the mode with which an owner gets an instance; `before` is the present one."""
        mode = body.mode
        if before is not None and (former := self.of(before)) is not None:
            if same_identity(before.owner, owner):
                return mode
            if former.own_process is None:
                return former.mode
            mode = None
        it = self._table.get(_name(key, owner))
        if it is None or _is_maint(mode) or not _is_for(it, body, self._wall_ms()):
            return mode
        return it.mode

    def began(self, key: Key, owner: bytes, body: Body, before: Entry | None = None) -> None:
        """Record that an owner has got an instance with the mode from `first_mode`."""
        name, former = _name(key, owner), None
        if before is not None and (former := self.of(before)) is not None:
            self._table.set(_name(key, before.owner), None)
            if former.own_process is not None and not same_identity(before.owner, owner):
                former = None
        if _is_maint(body.mode) and (it := former or self._table.get(name)) is not None:
            self._table.set(name, it._replace(via=http_user(body), absent_ms=None))

    def ended(self, entry: Entry, at_ms: int) -> None:
        """Record that an instance is removed."""
        if (it := self.of(entry)) is not None:
            body = Body.unpack(body_of(entry))
            stays = it.own_process is None and body.lifetime.kind != "static"
            absent = it._replace(via=http_user(body), drained_owner=None, absent_ms=at_ms)
            self._table.set(_name(entry.key, entry.owner), absent if stays else None)

    def expire_absent(self, key: Key, until_ms: int) -> None:
        """End the maintenance with this end, if its id has no instance."""
        for name in [UserKey(key, uid) for uid in self._table.by_user]:
            it = self._table.get(name)
            if it is not None and it.absent_ms is not None and it.mode.until_ms == until_ms:
                self.end_absent(name)

    # -- a start

    def revive(self, entry: Entry, body: Body) -> None:
        """Add a restored instance in maintenance, unless the table has it, as up to 0.19.0."""
        name = _name(entry.key, entry.owner)
        if body.mode is not None and body.mode.state == MAINT and self._table.get(name) is None:
            self._table.set(name, Maintained(body.mode, http_user(body)))

    def reconcile(self, find: Callable[[Key], Entry | None]) -> list[tuple[Entry, Mode | None]]:
        """Compare the table with the restored instances; return those that need another mode.

        They differ after the end of a process, and after a merge of two states.
        """
        wrong: list[tuple[Entry, Mode | None]] = []
        now_ms = self._wall_ms()
        for name, it in self._table.items():
            entry = find(name.key)
            body = None if entry is None else Body.unpack(body_of(entry))
            kept: Maintained | None = it._replace(absent_ms=None)
            if entry is None or body is None or _name(entry.key, entry.owner) != name:
                kept = _absent(it, now_ms)
            elif it.own_process is not None and not same_identity(it.own_process, entry.owner):
                kept = None
                if body.mode == it.mode:
                    wrong.append((entry, None))
            elif not _is_maint(body.mode):
                if _is_for(it, body, now_ms):
                    wrong.append((entry, it.mode))
                else:
                    kept = _absent(it, now_ms)
            self._table.set(name, kept)
        return wrong


def _is_for(it: Maintained, body: Body, now_ms: int) -> bool:
    """Return whether another instance of the same id and uid inherits a maintenance."""
    return it.own_process is None and it.via == http_user(body) and not it.is_over(now_ms)


def _is_maint(mode: Mode | None) -> bool:
    return mode is not None and mode.state == MAINT


def _absent(it: Maintained, now_ms: int) -> Maintained | None:
    """Return what remains of a maintenance whose id has no instance at a start."""
    if it.own_process is not None or it.is_over(now_ms):
        return None
    return it if it.absent_ms is not None else it._replace(drained_owner=None, absent_ms=now_ms)


def _name(key: Key, owner: bytes) -> UserKey:
    return UserKey(key, unpack_owner(owner).uid)


def http_user(body: Body) -> str | None:
    """Return the user behind the HTTP door, whose instances all have the door's uid."""
    via = body.meta.get(VIA)
    return via if via is not None and via.startswith("http/") else None

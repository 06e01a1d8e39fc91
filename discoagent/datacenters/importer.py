"""The importer: views, and the long poll of each of their sources."""

from collections import deque
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from discoagent.core.effects import EntryEvent
from discoagent.core.peer import NEVER
from discoagent.datacenters import limits
from discoagent.datacenters.merge import Source
from discoagent.datacenters.messages import Ask, Refusal, Tell, ViewKey
from discoagent.datacenters.shelf import Shelf
from discoagent.datacenters.table import bytes_of
from discoagent.datacenters.view import Terms, View

ASKS_KEPT = 64  # that may still be answered
WANTS_IN_FLIGHT_MAX = 256  # on the WAN; further new views wait for an answer
ROUND_TRIPS_KEPT = 8
UNLIKE = -1  # as the number of wants in the last Ask: it had other views than there are


class Changed(NamedTuple):
    """Events of a view, for its watchers."""

    view: ViewKey
    events: list[EntryEvent]


@dataclass(slots=True)
class Poll:
    """The long poll of one source. `heard` is the date of its last answer.

    The next Ask may amend the one that was `answered`, which had so many `wants`: then it has only
    the views that have `moved` since.
    """

    began: float
    due: bool = True
    prompt: bool = True
    asked: dict[int, float] = field(default_factory=dict)  # the times, by number
    asked_at: float = NEVER
    answered: int = 0
    wants: int = 0
    moved: dict[ViewKey, View] = field(default_factory=dict)
    heard: float = NEVER
    datacenter: str = ""
    exports: int = 0
    round_trips: deque[float] = field(default_factory=lambda: deque(maxlen=ROUND_TRIPS_KEPT))

    @property
    def timeout(self) -> float:
        """The time until an Ask is repeated. TCP may need a second round trip for an answer."""
        needed = 2.5 * min(self.round_trips, default=0.0)
        return min(max(needed, limits.ASK_AGAIN), limits.ASK_AGAIN_MAX)


class Importer:
    """The views on one hop. A source of this mesh serves all datacenters, a remote one its own."""

    def __init__(self, terms: Terms, epochs: Iterator[int], *, of_gateway: bool) -> None:
        """The importer of a gateway polls its sources without views, too."""
        self.terms = terms
        self.news = terms.news
        self.polls: dict[Source, Poll] = {}
        self.shelf = Shelf(
            self._make,
            self._ended,
            most=limits.GATEWAY_VIEWS_MAX if of_gateway else limits.VIEWS_MAX,
            most_each=limits.WANTS_MAX,
            linger=limits.GATEWAY_LINGER if of_gateway else limits.VIEW_LINGER,
        )
        self._of_gateway = of_gateway
        self._epochs = epochs
        self._numbers = iter(range(next(epochs), 2**53))
        self._sources: dict[str, list[Source]] = {}
        self._new: dict[ViewKey, View] = {}  # of a gateway, that had no date at the last answer
        self.merging: dict[View, None] = {}  # new views with a backlog

    def use(self, sources: Collection[Source], now: float) -> None:
        """Ask these sources from now on."""
        if self.polls.keys() == set(sources):
            return
        self.polls = {it: self.polls.get(it) or Poll(now) for it in sorted(sources)}
        self._sources = {}
        for source in self.polls:
            self._sources.setdefault(source[0], []).append(source)
        self._note_answering(now)
        for view in self.shelf:
            view.use(self._sources_of(view.key.datacenter))

    def refusal(self, key: ViewKey, now: float) -> Refusal | None:
        """Return why a gateway does not serve a view to its mesh."""
        if key.datacenter not in self._sources:
            return Refusal.UNKNOWN
        view = self.shelf.tables.get(key)
        # A remote that denies its name is a mistake in the set-up: for askers it is unreachable.
        return Refusal.LIMIT if view and view.refusal(now) is Refusal.LIMIT else None

    def heard(self, datacenter: str) -> float:
        """Return the date of the newest answer about a datacenter."""
        return max((self.polls[it].heard for it in self._sources_of(datacenter)), default=NEVER)

    def hurry(self, source: Source) -> None:
        """Ask a source now, for an answer at once."""
        if (poll := self.polls.get(source)) is not None:
            poll.due = poll.prompt = True

    def resume(self, now: float) -> None:
        """Wait again for the sources that were not asked lately: their silence means nothing."""
        for source in self.polls:
            self._resume(source, now)

    def asks(self, now: float, *, directory: bool = False) -> list[tuple[Source, Ask]]:
        """Return the Asks that are due."""
        asks = []
        for source, poll in self.polls.items():
            if not poll.due:
                continue
            poll.due = False
            views = self.shelf.of_datacenter.get(source[0], {}) if source[0] else self.shelf.tables
            if not (views or directory or self._of_gateway):
                continue
            amends = 0 if poll.prompt or poll.asked or poll.wants != len(views) else poll.answered
            asked = (poll.moved if amends else views).values()
            wants = tuple(view.want(source) for view in asked if not view.failed(now))
            poll.moved, poll.wants = {}, poll.wants if amends else len(wants)
            number = next(self._numbers)
            self._resume(source, now)
            poll.asked[number] = poll.asked_at = now
            if len(poll.asked) > ASKS_KEPT:
                del poll.asked[next(iter(poll.asked))]
            asks.append((source, Ask(number, wants, poll.prompt, directory, amends)))
        return asks

    def told(self, source: Source, tell: Tell, now: float) -> list[Changed] | None:
        """Process an answer; return None if it has no question, or a later one was answered."""
        poll = self.polls.get(source)
        if poll is None or (asked := poll.asked.get(tell.number)) is None:
            return None
        poll.asked = {number: at for number, at in poll.asked.items() if number > tell.number}
        if not poll.asked:
            poll.due, poll.prompt, poll.answered = True, False, tell.number
        sent = poll.heard = min(asked + tell.held, now)
        poll.round_trips.append(now - sent)
        poll.datacenter, poll.exports = tell.datacenter, tell.exports
        self.terms.answering.add(source)
        views = []
        for refused in tell.refused:
            if view := self._asked_view(source, refused.view, now):
                view.refused(source, refused.reason)
                views.append(view)
        for update in tell.updates:
            if view := self._asked_view(source, update.view, now):
                if update.base != update.cursor or not view.has(source, update.cursor):
                    poll.moved[view.key] = view
                view.told(source, update, sent, now)
                views.append(view)
            else:  # so that the next Ask has all views, and thereby withdraws this one
                poll.wants = UNLIKE
        self._note_queued(source, tell, now)
        return self._refreshed(dict.fromkeys(views), now)

    def tick(self, now: float) -> list[Changed]:
        """Repeat the Asks without an answer, and let the views age."""
        for source, poll in self.polls.items():
            if now - poll.asked_at >= poll.timeout:
                self.hurry(source)
        self._note_answering(now)
        return self._refreshed((it for it in self.shelf if not it.rests(now)), now)

    def work(self, now: float) -> list[Changed]:
        """Go on with the oldest of the views that are `merging`."""
        return self._refreshed(list(self.merging)[:1], now)

    def _refreshed(self, views: Iterable[View], now: float) -> list[Changed]:
        changed = []
        for view in views:
            view.refresh(now)
            if view.has_backlog:
                self.merging[view] = None
            elif self.merging:
                self.merging.pop(view, None)
            if view.events:
                changed += taken(view)
        return changed

    def _note_queued(self, source: Source, tell: Tell, now: float) -> None:
        """A large answer with current data shows that the new views wait for the link."""
        self._new = {key: view for key, view in self._new.items() if view.date == NEVER}
        horizon = self.terms.stale_after
        current = (it for it in tell.updates if it.age is not None and it.age < horizon)
        if self._new and sum(bytes_of(it.changes) for it in current) >= limits.PAGE_BYTES:
            for key, view in self._new.items():
                if key.datacenter == source[0]:
                    view.queued(source, now)

    def _resume(self, source: Source, now: float) -> None:
        poll = self.polls[source]
        if now - poll.asked_at >= self.terms.stale_after:
            poll.began = now
            self.terms.answering.add(source)

    def _note_answering(self, now: float) -> None:
        horizon = now - self.terms.stale_after
        self.terms.answering = {
            source for source, poll in self.polls.items() if max(poll.heard, poll.began) > horizon
        }

    def _asked_view(self, source: Source, key: ViewKey, now: float) -> View | None:
        view = self.shelf.tables.get(key)
        serves = source[0] in ("", key.datacenter)
        return view if view is not None and serves and not view.failed(now) else None

    def _sources_of(self, datacenter: str) -> list[Source]:
        return self._sources.get(datacenter if self._of_gateway else "", [])

    def _make(self, key: ViewKey, now: float) -> View:
        view = View(key, next(self._epochs), self.terms, now)
        sources = self._sources_of(key.datacenter)
        view.use(sources)
        known = len(self.shelf.of_datacenter.get(key.datacenter, ())) if self._of_gateway else 0
        for source in sources:
            poll = self.polls[source]
            # An Ask for a new view repeats all others, so a series of them would flood the WAN.
            # The oldest open Ask may be held. The rest are answered at once, and the next follows.
            poll.due |= (len(poll.asked) - 1) * known < WANTS_IN_FLIGHT_MAX
            poll.wants = UNLIKE
        if self._of_gateway:
            self._new[key] = view
        return view

    def _ended(self, view: View) -> None:
        self._new.pop(view.key, None)
        self.merging.pop(view, None)
        view.charge(-view.weight)


def taken(view: View) -> list[Changed]:
    """Return the events that a view has collected, and remove them from it."""
    events, view.events = view.events, []
    return [Changed(view.key, events)] if events else []

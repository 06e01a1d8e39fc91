"""Flow control for one asker: how many bytes of changes its next answer may have.

The dates of all views wait behind an answer, so it must cross the link quickly. The next Ask
acknowledges it. The time until then, less the round trip, is the time that its bytes took.
"""

from collections import deque
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from discoagent.datacenters import limits
from discoagent.datacenters.messages import Ask, Update, ViewKey, Want

ROUND_TRIPS_KEPT = 8
GROWTH, GROWTH_FAR = 4.0, 2.0  # from one answer to the next, at most
GROWTH_AFTER_STALL = 1.5


class Page(NamedTuple):
    """An update, and the bytes of its changes."""

    update: Update
    size: int


class _InFlight(NamedTuple):
    """The unacknowledged pages of one view, and the Want that they answer."""

    want: Want
    sent_at: float
    size: int


class _TimedAnswer(NamedTuple):
    """`full`: the window had no room for all changes."""

    sent_at: float
    size: int
    delta_size: int
    full: bool


class SendWindow:
    """Adapts the size of answers to the link, and tracks the pages that are in flight."""

    __slots__ = ("_round_trips", "_size", "_timed", "_was_quick", "in_flight")

    def __init__(self) -> None:
        self.in_flight: dict[ViewKey, _InFlight] = {}
        self._size: float = limits.WINDOW_FIRST
        self._round_trips: deque[float] = deque(maxlen=ROUND_TRIPS_KEPT)
        self._was_quick = False  # the last answer was full, and took little more than a round trip
        self._timed: _TimedAnswer | None = None

    @property
    def room(self) -> float:
        """The bytes of changes that the next answer may have.

        A small answer may follow a full one. Further ones wait, or a burst of Asks floods the link.
        """
        room = self._size - sum(it.size for it in self.in_flight.values())
        return max(room, limits.WINDOW_MIN) if room > -2 * limits.WINDOW_MIN else 0.0

    def sent(
        self, pages: Sequence[Page], wants: Mapping[ViewKey, Want], now: float, *, full: bool
    ) -> None:
        """Record an answer to these wants. Of a full one, no page is to be sent twice."""
        if self._timed is None or not self.in_flight:
            deltas = sum(it.size for it in pages if it.update.base is not None)
            self._timed = _TimedAnswer(now, sum(it.size for it in pages), deltas, full)
        for update, size in pages:
            if full or update.page or not update.last:
                key = update.view
                before = self.in_flight[key].size if key in self.in_flight else 0
                self.in_flight[key] = _InFlight(wants[key], now, before + size)

    def asked(self, ask: Ask, wants: Mapping[ViewKey, Want], now: float) -> None:
        """Process an Ask, with all wants of its asker.

        An amendment follows the last answer. Any other Ask may have crossed it on the link, so
        pages that it requests again count as lost only after a timeout.
        """
        timeout = limits.TRANSFER_LIFE if ask.prompt else limits.ASK_AGAIN
        ended = [
            key
            for key, it in self.in_flight.items()
            if ask.amends or wants.get(key) != it.want or now - it.sent_at >= timeout
        ]
        for key in ended:
            del self.in_flight[key]
        if self._timed is not None and (ask.amends or ended):
            self._resize(self._timed, now - self._timed.sent_at, exact=bool(ask.amends))
            self._timed = None

    def _resize(self, answer: _TimedAnswer, elapsed: float, *, exact: bool) -> None:
        # Only small answers can raise the estimate: large ones fill the link's queue themselves.
        is_small = answer.size <= limits.WINDOW_MIN or self._size <= limits.WINDOW_MIN
        if exact and is_small:
            self._round_trips.append(elapsed)
        round_trip = min(self._round_trips, default=0.0)
        # An answer beyond TCP's congestion window takes a second round trip. A far link has no
        # time for that, so there the window follows TCP's slow start.
        far = round_trip > limits.FAR_ROUND_TRIP
        first = limits.WINDOW_FIRST_FAR if far else limits.WINDOW_FIRST
        growth = GROWTH_FAR if far else GROWTH
        allowed = min(max(limits.ANSWER_WITHIN - round_trip, limits.SEND_MIN), limits.SEND_MAX)
        sending = elapsed - round_trip
        if sending <= allowed:
            factor = allowed / max(sending, allowed / growth)
        elif far and self._was_quick and sending < limits.ASK_AGAIN + allowed:
            factor = GROWTH_AFTER_STALL  # the link is wide: TCP's windows lagged, and have grown
        else:
            factor = (round_trip + allowed) / elapsed
        self._was_quick = answer.full and sending < allowed / GROWTH
        # The link may be narrower by the next transfer. Only a stream of changes keeps its window.
        size = self._size * factor if answer.full else max(first, answer.delta_size * factor)
        self._size = min(max(size, limits.WINDOW_MIN), limits.WINDOW_MAX)

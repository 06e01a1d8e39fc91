"""The state of `watch_keys`, which turns events of metas into events of keys. Pure."""

from collections import Counter
from collections.abc import Callable, Iterable
from typing import Any

from discoagent.client.calls import Since
from discoagent.client.session import Call
from discoagent.client.watching.grace import GracePeriods
from discoagent.client.watching.view import WatchProgress
from discoagent.model.keys import KeyEvent
from discoagent.model.presence import TopicEvent

LOGOUT_TOPIC = "phoenix:disconnect"  # its metas are signals, not users who are online

TopicKey = tuple[str | None, str | None]


class KeyProgress(WatchProgress[Any]):
    """The progress of a watch whose view yields `TopicEvent` and whose reader gets `KeyEvent`."""

    def __init__(
        self,
        call: Callable[[Since | None], Call[None]],
        grace: float,
        on_link: Callable[[bool], None] | None,
    ) -> None:
        super().__init__(TopicEvent.from_row, call, None, on_link)
        self._meta_counts: Counter[TopicKey] = Counter()
        self._periods = GracePeriods[TopicKey, KeyEvent](grace)

    def report_link(self, *, up: bool) -> None:
        """Suspend the periods when the agent goes away, until the missed events have arrived."""
        if not up:
            self._periods.suspend()
        super().report_link(up=up)

    def pause(self, now: float, *ends: float | None) -> float | None:
        """Return the seconds until the first of these times, or until an event is due."""
        period_end = None if self.view.in_snapshot else self._periods.deadline()
        return super().pause(now, *ends, period_end)

    def expire(self, now: float) -> None:
        """End the periods that are due. The watch calls this only when no reply is unread."""
        self._apply(self.view.expire(now), now)
        if not self.view.in_snapshot:
            self.ready.extend(self._periods.expire(now).values())

    def _take(self, batch: Iterable[Any], now: float) -> None:
        self._apply(self.view.receive(batch, now), now)
        if self.view.settled:
            self._periods.resume(now)

    def _apply(self, events: Iterable[TopicEvent], now: float) -> None:
        for event in events:
            if event.topic == LOGOUT_TOPIC:
                continue
            if event.kind == "added":
                self._add(event)
            elif event.kind == "removed":
                self._remove(event, now)
            elif event.kind == "synced":
                self.ready.append(KeyEvent("synced"))

    def _add(self, event: TopicEvent) -> None:
        key = event.topic, event.key
        self._meta_counts[key] += 1
        if self._meta_counts[key] == 1 and self._periods.cancel(key) is None:
            self.ready.append(KeyEvent("online", *key, event.meta, event.cause))

    def _remove(self, event: TopicEvent, now: float) -> None:
        key = event.topic, event.key
        self._meta_counts[key] -= 1
        if self._meta_counts[key]:
            return
        del self._meta_counts[key]
        offline = KeyEvent("offline", *key, event.before, event.cause)
        if self._periods.seconds:
            self._periods.start(key, offline, now)
        else:
            self.ready.append(offline)

"""Clients that follow a view all the time, also through faults, each in a thread of its own."""

import threading
import traceback
from abc import ABC, abstractmethod

from discoagent import Event
from tests.lab.waiting import DEADLINE
from tests.whole import readers


class Follower(ABC):
    """Keeps what a client shows, and what has come and gone since `take_changes`."""

    def __init__(self):
        self._lock = threading.Lock()
        self._shown = {}
        self._changes = []
        self._failure = None
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def _run(self):
        try:
            self._follow()
        except Exception:  # noqa: BLE001 - `look` raises it in the driver's thread
            self._failure = traceback.format_exc()

    @abstractmethod
    def _follow(self):
        """Update `_shown` and `_changes` until `stop`."""

    def look(self):
        assert self._failure is None, self._failure
        with self._lock:
            return dict(self._shown)

    def take_changes(self):
        """Return each addition and removal as its kind, the id, and the cause if there is one."""
        with self._lock:
            changes, self._changes = self._changes, []
        return changes

    def stop(self):
        self._stop.set()

    def join(self):
        self._thread.join(DEADLINE)


class Replay(Follower):
    """Replays a watch. Each event must fit what the earlier ones have left."""

    def __init__(self, watch):
        self._watch = watch
        super().__init__()

    def _follow(self):
        for event in self._watch:
            assert event.kind != "reset", f"a running watch shows {event}"
            if event.kind != "synced":
                with self._lock:
                    self._apply(event)

    def _apply(self, event):
        if isinstance(event, Event):
            name, value = readers.instance((event.instance or event.before).to_json())
        else:
            name, value = readers.meta(event.topic, event.key, event.meta or event.before)
        assert (name in self._shown) == (event.kind != "added"), f"out of order: {event}"
        if event.kind == "removed":
            del self._shown[name]
        else:
            self._shown[name] = value
        if event.kind != "updated":
            self._changes.append((event.kind, name, event.cause))

    def stop(self):
        self._watch.close()


class Poll(Follower):
    """Asks again and again, and keeps the last answer. `enter` is called first, in its thread."""

    def __init__(self, ask, enter, pause):
        self._ask, self._enter, self._pause = ask, enter, pause
        super().__init__()

    def _follow(self):
        self._enter()
        while not self._stop.wait(self._pause):
            try:
                answer = self._ask()
            except readers.NO_ANSWER:
                self._stop.wait(0.2)
                continue
            with self._lock:
                self._changes += [("removed", it, None) for it in self._shown if it not in answer]
                self._changes += [("added", it, None) for it in answer if it not in self._shown]
                self._shown = answer

"""Virtual time: the agenda, the randomness and the log of one world."""

import hashlib
import heapq
import random
from collections import deque
from collections.abc import Callable

from discoagent.core.effects import (
    Answer,
    Connect,
    Dial,
    Disconnect,
    Emit,
    EntryEvent,
    EventKind,
    Redial,
    Send,
    StateChanged,
)
from discoagent.core.messages import (
    Delta,
    DeltaMessage,
    Digest,
    DigestReply,
    Farewell,
    MemberReport,
    Message,
    Notice,
    Page,
    Part,
    Probe,
    ProbeReply,
    SyncChunk,
    SyncRequest,
    Welcome,
)
from discoagent.sim.model import CheckFailed
from discoagent.sim.profile import Profile

SIGNS = {EventKind.ADDED: "+", EventKind.UPDATED: "~", EventKind.REMOVED: "-"}
TAIL_LINES = 400
STEPS = 10_000  # between two reports of the progress

Progress = Callable[[float, int], None]
"""Receives the virtual time and the number of steps so far."""


class Trace:
    """Hashes every step with SHA-256, and stores the last lines of the log.

    `echo` is called with each line as it is written, `progress` now and then.
    """

    def __init__(
        self, echo: Callable[[str], None] | None = None, progress: Progress | None = None
    ) -> None:
        self._hash = hashlib.sha256()
        self._lines: deque[tuple[float, str, object]] = deque(maxlen=TAIL_LINES)
        self._echo = echo
        self._progress = progress
        self.steps = 0

    def fold(self, when: float, node: str, what: bytes) -> None:
        """Add a step to the hash."""
        self.steps += 1
        self._hash.update(b"%a %a %a\n" % (when, node, what))
        if self._progress is not None and self.steps % STEPS == 0:
            self._progress(when, self.steps)

    def say(self, when: float, node: str, what: object) -> None:
        """Store a line; it is formatted only when it is read."""
        self._lines.append((when, node, what))
        if self._echo is not None:
            self._echo(_line(when, node, what))

    def digest(self) -> str:
        """Return the hash of all steps so far, in hexadecimal."""
        return self._hash.hexdigest()

    def tail(self, lines: int) -> list[str]:
        """Return the last lines, oldest first."""
        return [_line(*line) for line in list(self._lines)[-lines:]]


def _line(when: float, node: str, what: object) -> str:
    return f"{when:9.3f} {node:<4} {in_words(what)}"


def in_words(what: object) -> str:  # noqa: C901, PLR0911 - one case for each effect
    """Return an effect as text for the log; other values as they are."""
    match what:
        case Emit(event):
            return f"shows {event_in_words(event)}"
        case Send(endpoints, message):
            return f"-> {', '.join(map(_host, endpoints))}: {_said(message)}"
        case Answer(to, message):
            return f"-> {to.node}: {_said(message)}"
        case StateChanged(replica, before, after, evidence):
            was = "unknown" if before is None else before
            return f"sees {replica} as {after}, was {was}" + (f": {evidence}" if evidence else "")
        case Connect(endpoint):
            return f"connects to {_host(endpoint)}"
        case Disconnect(endpoint):
            return f"disconnects from {_host(endpoint)}"
        case Redial(endpoint):
            return f"reconnects to {_host(endpoint)}"
        case Dial(endpoint):
            return f"dials {_host(endpoint)}"
        case _:
            return str(what)


def event_in_words(event: EntryEvent) -> str:
    """Return an event as text: + is added, ~ is updated, - is removed."""
    entry = event.entry or event.before
    assert entry is not None
    return f"{SIGNS[event.kind]} {entry.name}/{entry.id}@{event.node} {event.cause.word}"


def _host(endpoint: str) -> str:
    return endpoint.rsplit(":", 1)[0]


def _said(message: Message) -> str:
    """Return the kind of a message and its essential contents."""
    contents = _contents(message)
    return type(message).__name__ + (f" {contents}" if contents else "")


def _contents(message: Message) -> str:  # noqa: C901, PLR0911 - one case for each kind
    match message:
        case DeltaMessage(deltas):
            return ", ".join(map(_part, deltas))
        case Farewell(parting, _):
            return parting.name.lower()
        case Welcome(members=members) | DigestReply(_, members) | ProbeReply(_, members):
            return ", ".join(map(_member_report, members)) or "no members"
        case Notice(you):
            return _member_report(you)
        case Digest(_, known):
            return ", ".join(f"{replica.node} at {clock}" for replica, clock in known)
        case Probe(_, nodes):
            return ", ".join(nodes) or "yourself"
        case SyncRequest(_, wants):
            return ", ".join(f"{want.replica.node} after {want.since}" for want in wants)
        case SyncChunk(_, last, parts):
            return ", ".join([*map(_part, parts), *([] if last else ["and more"])])
        case _:
            return ""


def _part(part: Part) -> str:
    match part:
        case Delta(replica, since, until):
            return f"{replica.node} {since}..{until}"
        case Page(replica, after, clock, entries, live):
            end = "" if live is None else ", the last"
            return f"{replica.node} page of {len(entries)} after {after} at {clock}{end}"
        case _:
            return f"no {part.replica.node}"


def _member_report(report: MemberReport) -> str:
    standing = report.standing.name.lower()
    return f"{report.replica.node} {standing} at {report.clock}, {report.age_ms / 1000:.1f} s ago"


class Timeline:
    """Runs actions in the order of their times. The same seed and calls give the same run."""

    def __init__(
        self,
        seed: int = 0,
        profile: Profile | None = None,
        echo: Callable[[str], None] | None = None,
        progress: Progress | None = None,
    ) -> None:
        self.seed = seed
        self.profile = profile if profile is not None else Profile()
        self.random = random.Random(seed)
        self.now = 0.0
        self.trace = Trace(echo, progress)
        self._agenda: list[tuple[float, int, Callable[[], None]]] = []
        self._sequence = 0

    def at(self, delay: float, action: Callable[[], None]) -> None:
        """Schedule an action in `delay` seconds."""
        self._sequence += 1
        heapq.heappush(self._agenda, (self.now + delay, self._sequence, action))

    def run(self, seconds: float) -> None:
        """Advance the time."""
        end = self.now + seconds
        while self._agenda and self._agenda[0][0] <= end:
            self.now, _, action = heapq.heappop(self._agenda)
            action()
        self.now = end

    def until(self, condition: Callable[[], bool], within: float) -> float:
        """Advance the time until `condition` is true; return the seconds that it took.

        Raises CheckFailed after `within` seconds.
        """
        began, end = self.now, self.now + within
        while not condition():
            if not self._agenda or self._agenda[0][0] > end:
                raise CheckFailed("until", "world", f"it did not happen within {within} s")
            self.now, _, action = heapq.heappop(self._agenda)
            action()
        return self.now - began

    def say(self, node: str, what: object) -> None:
        """Write a line to the log."""
        self.trace.say(self.now, node, what)


def described(event: EntryEvent) -> bytes:
    """Return a unique description of an event: every version of an entry has a unique body."""
    entry = event.entry or event.before
    assert entry is not None
    return b"%a %a %a %a" % (event.kind.value, event.node, entry.body, event.cause)

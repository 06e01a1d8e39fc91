"""The order in which one user's questions to the event log are answered.

Questions keep their order until a client times out: its question is overdue, or its connection has
closed. The oldest of the others is then about to time out too. Answering it would make every answer
of an overload late, and the retries would keep the queue long. So that turn takes the newest.
"""

from collections import deque
from collections.abc import Callable

DEFAULT_TIMEOUT_MS = 2_000  # assumed for a client that sends no `wait_ms`
MARGIN_MS = 250  # by which the library's timeout exceeds its `wait_ms`


def deadline_of(wait_ms: int, now: float) -> float:
    """Return the time after which a question that arrives now is overdue."""
    timeout_ms = wait_ms + MARGIN_MS if wait_ms else DEFAULT_TIMEOUT_MS
    return now + timeout_ms / 1000


class QuestionQueue[Q]:
    """One user's unanswered questions. A turn begins with `take`, and ends with `end_turn`."""

    def __init__(self) -> None:
        self._timely: deque[tuple[float, Q]] = deque()  # with their deadlines; the newest last
        self._overdue: deque[Q] = deque()
        self._taken_deadline: float | None = None  # None if this turn's question was overdue
        self._has_timeout = False  # a question has become overdue since the last `take`

    def __bool__(self) -> bool:
        return bool(self._timely or self._overdue)

    def add(self, question: Q, deadline: float) -> None:
        """Append a question."""
        self._timely.append((deadline, question))

    def take(self, now: float, is_wanted: Callable[[Q], bool]) -> Q | None:
        """Remove and return the next wanted question, and drop unwanted ones on the way."""
        self._set_aside_overdue(now)
        pop = self._timely.pop if self._has_timeout else self._timely.popleft
        self._has_timeout = False
        self._taken_deadline = None
        while self._timely:
            deadline, question = pop()
            if is_wanted(question):
                self._taken_deadline = deadline
                return question
            pop = self._timely.pop  # its client has given up sooner than assumed
        # The timeout is only assumed, so these clients may still be waiting.
        while self._overdue:
            question = self._overdue.popleft()
            if is_wanted(question):
                return question
        return None

    def end_turn(self, now: float) -> None:
        """Record whether the question of this turn became overdue while it was answered."""
        self._has_timeout = self._taken_deadline is not None and self._taken_deadline < now

    def _set_aside_overdue(self, now: float) -> None:
        # Clients have different timeouts, so an overdue question can be anywhere.
        overdue = [question for deadline, question in self._timely if deadline < now]
        if overdue:
            self._timely = deque(it for it in self._timely if it[0] >= now)
            self._overdue.extend(overdue)
            self._has_timeout = True

"""CPU time: a budget that the threads of several hosts share, as a fair scheduler does."""

import heapq
from collections import deque
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from functools import partial
from itertools import count

from discoagent.sim.timeline import Timeline

Action = Callable[[], None]


class Processor:
    """Runs all threads that have work at the same pace. `speed` is a share of the measured core.

    So a thread that needs more than its share builds a backlog, while the others do not.
    (Generalised processor sharing: Parekh and Gallager, IEEE/ACM Transactions on Networking, 1993.)
    """

    def __init__(self, timeline: Timeline, speed: float = 1.0) -> None:
        if speed <= 0:
            raise ValueError(f"the speed of a processor must be positive, not {speed}")
        self._timeline = timeline
        self._speed = speed
        self._running: list[tuple[float, int, Action]] = []  # by the `_served` at which each ends
        self._order = count()
        self._loops = 0
        self._served = 0.0  # what a thread would have got so far, if it always had work
        self._busy = 0.0
        self._updated = timeline.now
        self._plans = 0

    def busy(self) -> float:
        """Return the seconds so far in which it was not idle."""
        self._update()
        return self._busy

    def spin(self, loops: int) -> None:
        """Let so many busy loops of other programs run from now on."""
        self._update()
        self._loops = loops
        self._plan()

    def compute(self, cost: float, then: Action) -> None:
        """Give one thread `cost` seconds of CPU time, and then run an action."""
        self._update()
        heapq.heappush(self._running, (self._served + cost, next(self._order), then))
        self._plan()

    def interrupt(self, then: Action) -> float | None:
        """Stop the computation that ends in this action; return the cost that is left, if any."""
        self._update()
        ends = [end for end, _, action in self._running if action == then]
        self._running = sorted(it for it in self._running if it[2] != then)
        self._plan()
        return ends[0] - self._served if ends else None

    def _update(self) -> None:
        passed, self._updated = self._timeline.now - self._updated, self._timeline.now
        if threads := len(self._running) + self._loops:
            self._served += passed * self._speed / threads
            self._busy += passed

    def _plan(self) -> None:
        self._plans += 1
        if self._running:
            left = max(0.0, self._running[0][0] - self._served)
            delay = left * (len(self._running) + self._loops) / self._speed
            self._timeline.at(delay, partial(self._finish, self._plans))

    def _finish(self, plan: int) -> None:
        if plan == self._plans:  # else the pace has changed since
            self._update()
            *_, then = heapq.heappop(self._running)
            self._plan()
            then()


@dataclass(slots=True)
class Job:
    """Work that waits for a thread."""

    since: float
    cost: float
    actions: list[Action]
    batch: Hashable


class Thread:
    """Does its jobs one after the other. `on_wait` gets the seconds that each of them took."""

    def __init__(
        self, timeline: Timeline, processor: Processor, on_wait: Callable[[float], None]
    ) -> None:
        self._processor = processor
        self._timeline = timeline
        self._on_wait = on_wait
        self._jobs: deque[Job] = deque()  # the first one is running
        self._batches: dict[Hashable, Job] = {}
        self._owed = 0.0

    def run(self, cost: float, then: Action = lambda: None, batch: Hashable = None) -> None:
        """Queue a job. It is free if one of the same `batch` is waiting: they are done together."""
        if batch in self._batches:
            self._batches[batch].actions.append(then)
            return
        job = Job(self._timeline.now, cost, [then], batch)
        if batch is not None:
            self._batches[batch] = job
        self._jobs.append(job)
        if len(self._jobs) == 1:
            self._begin()

    def charge(self, cost: float) -> None:
        """Pay for work that was just done: the next job waits for that."""
        self._owed += cost
        if len(self._jobs) <= 1:
            self.run(0.0)

    def move(self, processor: Processor) -> None:
        """Go on with the running job on another processor."""
        left = self._processor.interrupt(self._finish)
        self._processor = processor
        if left is not None:
            processor.compute(left, self._finish)

    def clear(self) -> None:
        """Drop all jobs, because the process ended."""
        self._processor.interrupt(self._finish)
        self._jobs.clear()
        self._batches.clear()
        self._owed = 0.0

    def _begin(self) -> None:
        job, owed, self._owed = self._jobs[0], self._owed, 0.0
        self._batches.pop(job.batch, None)
        self._processor.compute(owed + job.cost, self._finish)

    def _finish(self) -> None:
        job = self._jobs[0]
        for action in job.actions:
            if self._is_running(job):
                self._on_wait(self._timeline.now - job.since)
                action()
        if self._is_running(job):
            self._jobs.popleft()
            if self._jobs:
                self._begin()

    def _is_running(self, job: Job) -> bool:
        """Return false if one of its actions has ended the process."""
        return bool(self._jobs) and self._jobs[0] is job

"""The shell of `core/guard.py`: it runs this node's attempts, one at a time."""

import asyncio
import random
from collections.abc import Awaitable, Callable

from discoagent.agent.context import Context
from discoagent.agent.registry.node_changes import SLICE_SECONDS, NodeChanges
from discoagent.agent.traffic.body_reader import BodyReader
from discoagent.core import guard
from discoagent.core.effects import SeenBy
from discoagent.core.entry import Cause, CauseWord
from discoagent.core.guard import Attempt, Demand, Done
from discoagent.core.traffic import RuleMap
from discoagent.system.slices import TimeSlice

STAGGER_SECONDS_MIN = 0.02


class Guard:
    """Makes a change that takes instances out, if enough others remain."""

    def __init__(self, context: Context, rules: RuleMap, node: NodeChanges) -> None:
        self._driver, self._rules, self._node = context.driver, rules, node
        self._lock = asyncio.Lock()
        self._attempt: Attempt | None = None
        self._driver.on(SeenBy, self._on_answer)

    async def attempt(
        self,
        demand: Demand,
        change: Callable[[], object],
        *,
        staggers: bool = True,
        prepare: Callable[[], Awaitable[object]] | None = None,
    ) -> Done:
        """Call `change` unless there are obstacles. It must not raise.

        `prepare` runs once nothing is evidently in the way, and before the flag rises.
        """
        async with self._lock:
            replica, reader = self._driver.replica, BodyReader(self._rules)
            self._attempt = Attempt(replica, self._rules, reader, demand, staggers=staggers)
            try:
                return await self._run(self._attempt, change, prepare)
            finally:
                self._attempt = None

    async def _run(  # noqa: C901 - one case an instruction
        self,
        attempt: Attempt,
        change: Callable[[], object],
        prepare: Callable[[], Awaitable[object]] | None,
    ) -> Done:
        time_slice = TimeSlice(SLICE_SECONDS)
        while True:
            match attempt.advance(self._driver.now()):
                case guard.Wait(seconds):
                    if seconds or time_slice.is_over():
                        await time_slice.pause(seconds)
                case guard.Stagger(seconds):
                    if prepare is not None:
                        await prepare()
                    await asyncio.sleep(random.uniform(0, seconds + STAGGER_SECONDS_MIN))  # noqa: S311
                case guard.Run(effects):
                    self._driver.run(effects)
                case guard.Publish(record):
                    cause = Cause(CauseWord.UPDATED, b"", self._driver.wall_ms())
                    self._driver.update_record(record, cause)
                case guard.Change():
                    change()
                    is_spread = asyncio.Event()
                    self._node.when_spread(is_spread.set)
                    await is_spread.wait()
                case Done() as done:
                    return done

    def _on_answer(self, answer: SeenBy) -> None:
        if self._attempt is not None:
            self._attempt.on_answer(answer)

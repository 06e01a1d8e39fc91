"""Both clients behind one interface, with which a test ends the wait of a call at a chosen moment.

No real timeout expires here. This is the only module of the folder that uses a client's internals.
"""

import asyncio
import inspect
import threading
from concurrent.futures import CancelledError, ThreadPoolExecutor
from contextlib import suppress
from functools import partial

from discoagent import AgentUnavailable, Disco, DiscoError
from discoagent.aio import AsyncDisco
from discoagent.client.registration.held import Stage
from tests.client.blocking import Loop
from tests.loop_time import skip
from tests.waiting import DEADLINE

TIMEOUT = 2 * DEADLINE
POLL_SECONDS = 0.002
LOOP_TURNS = 10  # enough for an answer to pass through the client's futures and tasks


class Interrupted(BaseException):
    """Stands for the exception of a signal handler, or of a killed greenlet."""


ABORTS = (Interrupted, CancelledError)


class Caller:
    """`start` begins a call and returns its future; `time_out` and `abort` end its wait.

    While `is_keeper_late`, the keeper does not reconnect, so a call must greet a restarted agent
    and restore its registration itself.
    """

    def __init__(self, disco, reconnecting):
        self.disco, self.require = disco, disco._pool.require
        self.is_keeper_late = False
        self.is_impatient = False  # set before a call whose wait will be ended
        self._keeper = disco._requests.keeper
        reconnect = getattr(self._keeper, reconnecting)

        def reconnect_unless_late(argument):
            if self.is_keeper_late and not self._keeper._closed:
                raise AgentUnavailable("the test delays the keeper")
            return reconnect(argument)

        setattr(self._keeper, reconnecting, reconnect_unless_late)

    @property
    def may_send_drafts(self):
        """True while a keeper's thread believes that it is connected. A task checks that first."""
        return getattr(self._keeper, "_serving", False)

    def run(self, call):
        return self.start(call).result(DEADLINE)


class ThreadCaller(Caller):
    def __init__(self, path, stack, *, require):
        super().__init__(Disco(path, timeout=TIMEOUT, require=require), "_connect")
        self._threads = stack.enter_context(ThreadPoolExecutor())
        self._endings = {}  # of the next wait, by what it waits for
        dial, condition = self.disco._pool.dial, self._keeper._changed

        def dial_with_endable_wait():
            connection = dial()
            connection.wait = partial(self._wait_for_agent, connection.wait)
            return connection

        self.disco._pool.dial = dial_with_endable_wait
        condition.wait = partial(self._wait, "keeper", condition.wait)

    def _wait_for_agent(self, wait, seconds, *, wakers=True):
        if wakers:  # an idle keeper
            return wait(seconds)
        return self._wait("agent", partial(wait, wakers=False), seconds)

    def _wait(self, awaited, wait, seconds):
        while self.is_impatient:
            ending = self._endings.get(awaited)  # first, so that earlier answers are still read
            if wait(0 if ending else POLL_SECONDS):
                return True
            if ending:
                self.is_impatient = False
                return ending()
            if awaited == "keeper":  # a notification between two polls would be lost
                return True
        return wait(seconds)

    def start(self, call):
        return self._threads.submit(call)

    def time_out(self):
        self._endings["agent"] = lambda: False

    def abort(self, _):
        self._endings["keeper" if self.disco._pool.closed else "agent"] = _interrupt

    def start_closing(self):
        """Begin to close the client, which may wait for the agent."""
        closing = self.start(self.disco.close)
        while not (self._keeper._closed or closing.done()):
            with suppress(TimeoutError):
                closing.result(POLL_SECONDS)
        return closing

    def wake_keeper(self):
        with self._keeper._lock:
            self._keeper._start()

    def read_answers(self):
        """Do nothing: late answers are read by the threads of `late_readers`."""

    def is_settled(self, incarnation):
        """Return whether the keeper has no call left for this incarnation of the agent."""
        with self._keeper._lock:
            held = self._keeper._held
            return held.idle or (self._keeper._serving and _has_no_calls(held, incarnation))


class TaskCaller(Caller):
    def __init__(self, path, stack, *, require):
        super().__init__(AsyncDisco(path, timeout=TIMEOUT, require=require), "_serve")
        self._loop = stack.enter_context(Loop())._loop

    def start(self, call):
        async def whole():
            result = call()
            return await result if inspect.isawaitable(result) else result

        return asyncio.run_coroutine_threadsafe(whole(), self._loop)

    def time_out(self):
        self.run(turn_loop)
        self.run(partial(skip, 10 * TIMEOUT))  # some calls add to the timeout
        self.run(turn_loop)

    def abort(self, future):
        self.run(turn_loop)
        future.cancel()
        self.run(turn_loop)

    def start_closing(self):
        closing = self.start(self.disco.close)
        self.run(turn_loop)
        return closing

    def wake_keeper(self):
        self.run(self._keeper._wake.set)

    def read_answers(self):
        """Complete the changes whose callers were cancelled, and read late answers."""

        async def read():
            await asyncio.gather(*self._keeper._changes, return_exceptions=True)
            with suppress(DiscoError):  # the client is closed
                await self.disco.ping()

        self.run(read)

    def is_settled(self, incarnation):
        keepers = filter(None, (self._keeper, self._keeper._heir))
        return self.run(lambda: all(_has_no_calls(it._held, incarnation) for it in keepers))


CALLERS = {"threads": ThreadCaller, "tasks": TaskCaller}


def late_readers():
    """Return the threads of all clients that wait for overdue answers."""
    return {it for it in threading.enumerate() if it.name == "discoagent-late"}


def is_being_repeated(handle):
    """Return whether the keeper is sending a draft again. It may not hold that one any more."""
    return handle._held.stage is Stage.LAPSED and handle._held.busy


def _has_no_calls(registrations, incarnation):
    if registrations._drafts or registrations._closing:
        return False
    return all(it.incarnation == incarnation or it.over for it in registrations._held.values())


def _interrupt():
    raise Interrupted


async def turn_loop():
    for _ in range(LOOP_TURNS):
        await asyncio.sleep(0)

"""The order of a user's questions to the event log, with clients in virtual time."""

import asyncio
import itertools
from collections import Counter

import pytest

from discoagent.agent.events.history_queries import QUESTIONS_AT_ONCE, HistoryQueries
from discoagent.agent.host.credentials import ClientCredentials
from discoagent.agent.local_api.operations import HistoryCall
from discoagent.agent.local_api.replies import Caller
from discoagent.client import calls
from tests.agent.events.test_history_queries import Answers, asking
from tests.agent.local_world import World
from tests.loop_time import VirtualLoop

CHEAP = 0.06  # seconds for one answer
TIMEOUT = 2.0
PATIENT = 600.0


class Agent:
    """Answers each question after the virtual time that it costs."""

    def __init__(self, world):
        self.order = []  # the names of the answered questions
        self._replies = Answers()
        self._handler = asking(world, self._replies)
        self._numbers = itertools.count()
        self._questions = {}

    def ask(self, name, *, cost=CHEAP, timeout=TIMEOUT, uid=1, connection=b"shared"):
        """Return an event for the answer. Without a timeout, the request has no `wait_ms`."""
        wait_ms = 0
        if timeout is not None:
            wait_ms = calls.history(None).within(timeout).arguments["wait_ms"]
        number, answered = next(self._numbers), asyncio.Event()
        self._questions[number] = name, cost, answered
        user = ClientCredentials(uid, uid, 0, in_container=True)
        self._handler(Caller(connection, number, user), HistoryCall(wait_ms=wait_ms))
        return answered

    async def answer(self, question):
        name, cost, answered = self._questions[question.caller.number]
        await asyncio.sleep(cost)
        self.order.append(name)
        answered.set()

    def close(self, connection):
        self._replies.closed.add(connection)

    async def call(self, name, *, timeout=TIMEOUT, closes=False, **options):  # noqa: ASYNC109
        """Ask and wait as a client does. `closes`: it has a connection for this call alone."""
        connection = object() if closes else b"shared"
        answered = self.ask(name, timeout=timeout, connection=connection, **options)
        try:
            await asyncio.wait_for(answered.wait(), timeout or TIMEOUT)
        except TimeoutError:
            if closes:
                self.close(connection)
            return "timeout"
        return "answer"

    async def repeat(self, count, name, **options):
        return Counter([await self.call(name, **options) for _ in range(count)])


@pytest.fixture
def run(monkeypatch):
    async def with_agent(story):
        world = World()
        try:
            agent = Agent(world)
            monkeypatch.setattr(HistoryQueries, "_answer", lambda _, __, it: agent.answer(it))
            await story(agent)
        finally:
            world.close()

    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        yield lambda story: runner.run(with_agent(story))


async def outcomes(workers):
    return sum(await asyncio.gather(*workers), Counter())


@pytest.mark.parametrize("timeout", [TIMEOUT, None], ids=["wait_ms", "no-wait_ms"])
def test_parallel_workers_take_turns(run, timeout):
    async def story(agent):
        workers = [agent.repeat(60, name, timeout=timeout) for name in range(8)]

        assert await outcomes(workers) == {"answer": 480}
        assert agent.order == [*range(8)] * 60

    run(story)


@pytest.mark.parametrize(("timeout", "limit"), [(1.0, 1.0), (5.0, 5.0), (None, 2.0)])
@pytest.mark.parametrize(("excess", "order"), [(-0.01, "abcd"), (0.01, "dbca")])
def test_an_overdue_question_goes_last_and_one_turn_takes_the_newest(
    run, timeout, limit, excess, order
):
    async def story(agent):
        agent.ask("running", cost=limit + excess, timeout=PATIENT)
        await asyncio.sleep(0)
        agent.ask("a", cost=0, timeout=timeout)
        for name in "bcd":
            agent.ask(name, timeout=PATIENT)
        await asyncio.sleep(PATIENT)

        assert agent.order == ["running", *order]

    run(story)


def test_an_overdue_question_is_found_behind_a_patient_one(run):
    async def story(agent):
        agent.ask("running", cost=3, timeout=PATIENT)
        await asyncio.sleep(0)
        for name, timeout in zip("abcde", [PATIENT, 1, PATIENT, PATIENT, 1], strict=True):
            agent.ask(name, timeout=timeout)
        await asyncio.sleep(PATIENT)

        assert agent.order == ["running", *"dacbe"]

    run(story)


def test_after_a_late_answer_the_newest_open_connection_is_next(run):
    async def story(agent):
        agent.ask("late", cost=TIMEOUT + 1)
        await asyncio.sleep(0)
        for name in "abcd":
            agent.ask(name, timeout=PATIENT, connection=name)
        agent.close("d")
        await asyncio.sleep(PATIENT)

        assert agent.order == ["late", *"cab"]

    run(story)


def test_a_timely_answer_is_no_timeout_however_long_other_users_take(run):
    async def story(agent):
        agent.ask("a")
        for uid in range(2, 2 + QUESTIONS_AT_ONCE):
            agent.ask("other", cost=TIMEOUT + 1, uid=uid)
        for name in "bcd":
            agent.ask(name, timeout=PATIENT)
        await asyncio.sleep(PATIENT)

        assert [it for it in agent.order if it != "other"] == [*"abcd"]

    run(story)


def test_a_batch_without_wait_ms_keeps_its_order_when_it_is_overdue(run):
    async def story(agent):
        for name in range(100):
            agent.ask(name, timeout=None)
        await asyncio.sleep(PATIENT)

        assert agent.order == [*range(100)]

    run(story)


def test_an_overdue_question_of_a_closed_connection_is_dropped(run):
    async def story(agent):
        agent.ask("running", cost=TIMEOUT + 1, timeout=PATIENT)
        await asyncio.sleep(0)
        assert await agent.call("gone", closes=True) == "timeout"
        await asyncio.sleep(PATIENT)

        assert agent.order == ["running"]

    run(story)


@pytest.mark.parametrize("closes", [False, True], ids=["library", "discoctl"])
@pytest.mark.parametrize("gap", [0, 0.05, 0.3])
def test_an_overload_with_retries_ends(run, closes, gap):
    """Each worker needs one answer. In the order of arrival, most would retry without end."""
    workers, cost = 40, 0.5
    attempts = round(2 * workers * cost / TIMEOUT)  # for twice the time that all answers need

    async def story(agent):
        async def worker(name):
            await asyncio.sleep(name * gap)
            for _ in range(attempts):
                if await agent.call(name, cost=cost, closes=closes) == "answer":
                    return Counter(["answer"])
            return Counter(["gave up"])

        assert await outcomes(map(worker, range(workers))) == {"answer": workers}

    run(story)


@pytest.mark.parametrize("announced", [0.2, PATIENT, None])
def test_an_overload_ends_if_clients_close_before_they_are_overdue(run, announced):
    """Such as commands under `timeout 0.2`. The agent learns of a timeout only by the close."""
    workers, limit = 30, 0.2
    attempts = round(2 * workers * CHEAP / limit)

    async def story(agent):
        async def worker(name):
            await asyncio.sleep(name * limit / workers)
            for _ in range(attempts):
                connection = object()
                answered = agent.ask(name, timeout=announced, connection=connection)
                await asyncio.sleep(limit)
                agent.close(connection)
                if answered.is_set():
                    return Counter(["answer"])
            return Counter(["gave up"])

        assert await outcomes(map(worker, range(workers))) == {"answer": workers}

    run(story)


def test_expensive_questions_do_not_starve_cheap_ones(run):
    async def story(agent):
        expensive = agent.repeat(20, "expensive", cost=1.5, timeout=PATIENT)
        cheap = [agent.repeat(20, "cheap") for _ in range(4)]

        assert await outcomes([expensive, *cheap]) == {"answer": 100}

    run(story)


def test_a_very_expensive_question_fails_only_the_calls_that_waited_for_it(run):
    async def story(agent):
        agent.ask("expensive", cost=2.5 * TIMEOUT)
        cheap = [agent.repeat(60, "cheap") for _ in range(4)]

        assert await outcomes(cheap) == {"timeout": 8, "answer": 232}

    run(story)

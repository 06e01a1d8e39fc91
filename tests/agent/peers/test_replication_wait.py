"""Replication acknowledgements: the asked peers, the retries, and the time of the answer."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from discoagent.agent.driver import Driver
from discoagent.agent.peers import replication_wait as module
from discoagent.agent.peers.replication_wait import ReplicationQuestion, ReplicationWait
from discoagent.core.effects import NodeState, SeenBy, Send
from discoagent.core.entry import ReplicaId
from discoagent.core.messages import Envelope, Seen, SeenReply
from discoagent.core.replica import Replica
from discoagent.core.timing import Timing
from tests.agent.virtual_clock import VirtualClock
from tests.core.vocabulary import B, C, entry, join, meet, record, register, snapshot

LONG = 3600.0
SHORT = 0.02


@pytest.fixture(autouse=True)
def short_rounds(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let rounds be short: what is shown is their order."""
    monkeypatch.setattr(module, "ROUND_SECONDS", SHORT)
    monkeypatch.setattr(module, "ANSWER_MARGIN", SHORT)


class Story:
    """`a`, which holds three steps of its own and knows b and c. `asked`: the questions sent."""

    def __init__(self) -> None:
        self.replica = Replica(
            node="a", incarnation=1, cluster="t", record=record(), timing=Timing(), now=10.0
        )
        self.members = self.replica._members
        for other in (B, C):
            join(self.members, meet(self.members, other), snapshot(other, entry()))
        register(self.members, entry("1"), entry("2"))
        self.me = self.replica.id
        loop = asyncio.get_running_loop()
        self.driver = Driver(self.replica, VirtualClock(loop.time))
        self.replication = ReplicationWait(loop=loop, driver=self.driver)
        self.driver.on(Send, self._note)
        self.driver.on(SeenBy, self.replication.on_answer)
        self.asked: list[tuple[str, Seen]] = []
        self.answers: list[ReplicationQuestion] = []
        self.there = True
        self._said = asyncio.Event()

    def _note(self, effect: Send) -> None:
        """Note each question and where it goes."""
        if isinstance(effect.message, Seen):
            self.asked += [(endpoint[0], effect.message) for endpoint in effect.endpoints]
            self._said.set()

    def ask_own(self, need: int | None = None, seconds: float = LONG) -> None:
        """Ask for acknowledgements of our own steps."""
        self.replication.wait_for_own_changes(need, seconds, lambda: self.there, self._answered)

    def ask_all(self, seconds: float = LONG) -> None:
        """Ask for acknowledgements of all chains."""
        self.replication.wait_for_convergence(seconds, lambda: self.there, self._answered)

    def _answered(self, question: ReplicationQuestion) -> None:
        self.answers.append(question)
        self._said.set()

    async def question(self, number: int, to: str) -> Seen:
        """Wait until a node was asked for the nth time."""
        await self._wait(lambda: len(self._asked_of(to)) >= number)
        return self._asked_of(to)[number - 1]

    async def answer(self) -> ReplicationQuestion:
        """Wait for the answer."""
        await self._wait(lambda: bool(self.answers))
        return self.answers[0]

    def _asked_of(self, node: str) -> list[Seen]:
        return [question for to, question in self.asked if to == node]

    async def _wait(self, holds: Callable[[], bool]) -> None:
        async with asyncio.timeout(10):
            while not holds():
                self._said.clear()
                await self._said.wait()

    def reply(self, question: Seen, by: ReplicaId, *behind: tuple[ReplicaId, int]) -> None:
        """Let a peer answer."""
        self.driver.receive(Envelope(SeenReply(question.number, behind), by))

    def hide(self, node: str) -> None:
        """Let a peer go down."""
        peer, cause = self.members.peers[node], self.members.cause("node-down")
        self.members.hide(peer, NodeState.DOWN, cause, "", 10.0)


def told(story: Callable[[Story], Coroutine[Any, Any, None]]) -> None:
    """Run a story; whatever came of it, no question is left open."""

    async def run() -> None:
        here = Story()
        await story(here)
        assert len(here.answers) == 1
        assert here.replication._question_by_round == {}
        assert here.replica._acks._asked == {}

    asyncio.run(run())


def test_all_have_seen_it() -> None:
    """Each is asked once, and the answer is given with the last of theirs."""

    async def story(it: Story) -> None:
        it.ask_own()
        question = await it.question(1, "b")
        assert question.goals == ((it.me, 3),)
        it.reply(question, C)
        assert it.answers == []
        it.reply(question, B)

        found = await it.answer()
        assert [node for node, _ in it.asked] == ["b", "c"]
        assert (sorted(found.confirmed_after), found.unconfirmed_peers) == (["b", "c"], [])
        assert 0 <= found.confirmed_after["c"] <= found.confirmed_after["b"]

    told(story)


def test_enough_acknowledgements() -> None:
    """The remaining peers are missing, and are not awaited."""

    async def story(it: Story) -> None:
        it.ask_own(1)
        it.reply(await it.question(1, "b"), C)

        found = await it.answer()
        assert (list(found.confirmed_after), found.unconfirmed_peers) == (["c"], ["b"])

    told(story)


def test_more_than_there_are() -> None:
    """The answer is given at once."""

    async def story(it: Story) -> None:
        it.ask_own(3)
        assert it.answers[0].unconfirmed_peers == ["b", "c"]

    told(story)


def test_without_peers() -> None:
    """No acknowledgement is missing."""

    async def story(it: Story) -> None:
        it.hide("b")
        it.hide("c")
        it.ask_own()
        assert (it.answers[0].first_asked_peers, it.answers[0].unconfirmed_peers) == ((), [])

    told(story)


def test_a_peer_without_an_answer_is_asked_again() -> None:
    """Only that peer, or one that was behind at the end of its time."""

    async def story(it: Story) -> None:
        it.ask_own()
        first = await it.question(1, "b")
        it.reply(first, C)
        second = await it.question(2, "b")
        assert (second.goals, second.number > first.number) == (first.goals, True)
        it.reply(second, B, (it.me, 2))
        it.reply(await it.question(3, "b"), B)

        assert (await it.answer()).unconfirmed_peers == []
        assert [node for node, _ in it.asked] == ["b", "c", "b", "b"]

    told(story)


def test_answers_to_earlier_rounds_count() -> None:
    """A far peer answers each question only after the next one was sent."""

    async def story(it: Story) -> None:
        it.ask_all()
        first, second = await it.question(1, "b"), await it.question(2, "b")
        await it.question(3, "b")
        (asked,) = set(it.replication._question_by_round.values())
        it.reply(first, B, (it.me, 2))
        assert asked.state_of_peer("b") == ("behind", {"a": 1})
        it.reply(first, C)
        confirmed = asked.confirmed_after["c"]
        it.reply(second, C)
        it.reply(second, B)

        assert it.answers == [asked]
        assert (asked.unconfirmed_peers, asked.confirmed_after["c"]) == ([], confirmed)

    told(story)


def test_a_long_wait_keeps_only_its_last_rounds() -> None:
    async def story(it: Story) -> None:
        it.ask_own()
        await it.question(module.ROUNDS_KEPT + 2, "b")
        assert len(it.replication._question_by_round) == module.ROUNDS_KEPT
        it.there = False
        await it.answer()

    told(story)


def test_the_time_is_over() -> None:
    """Peers without an acknowledgement are missing."""

    async def story(it: Story) -> None:
        it.ask_own(seconds=3 * SHORT)
        it.reply(await it.question(1, "b"), B)

        found = await it.answer()
        assert (list(found.confirmed_after), found.unconfirmed_peers) == (["b"], ["c"])

    told(story)


def test_a_peer_that_goes_down_is_no_longer_awaited() -> None:
    """It is missing, but the answer comes at once."""

    async def story(it: Story) -> None:
        it.ask_own()
        it.reply(await it.question(1, "b"), B)
        it.hide("c")

        assert (await it.answer()).unconfirmed_peers == ["c"]

    told(story)


def test_the_caller_is_gone() -> None:
    """No peer is asked again."""

    async def story(it: Story) -> None:
        it.there = False
        it.ask_own()
        await it.answer()
        assert len(it.asked) == 2

    told(story)


def test_all_chains() -> None:
    """First all peers report their clocks; those behind get time to catch up."""

    async def story(it: Story) -> None:
        it.ask_all()
        standing = await it.question(1, "b")
        assert standing.patience_ms == 0
        assert dict(standing.goals) == {it.me: 3, B: 2, C: 2}
        it.reply(standing, B)
        it.reply(standing, C, (it.me, 1), (B, 0))
        later = await it.question(2, "c")
        assert (later.goals, later.patience_ms) == (standing.goals, round(SHORT * 1000))
        (asked,) = set(it.replication._question_by_round.values())
        assert asked.state_of_peer("b") == ("same", {})
        assert asked.state_of_peer("c") == ("behind", {"a": 2, "b": 2})
        it.reply(later, C)

        found = await it.answer()
        assert found.state_of_peer("c") == ("same", {})

    told(story)


def test_silent_and_late_peers_at_the_end() -> None:
    """The answer has their last known clocks."""

    async def story(it: Story) -> None:
        it.ask_all(3 * SHORT)
        it.reply(await it.question(1, "b"), B, (it.me, 2))

        found = await it.answer()
        assert found.state_of_peer("b") == ("behind", {"a": 1})
        assert found.state_of_peer("c") == ("silent", {})

    told(story)


def test_a_node_that_is_hidden_meanwhile() -> None:
    """Its chain need not be reached, and it is no longer asked."""

    async def story(it: Story) -> None:
        it.ask_all()
        it.reply(await it.question(1, "b"), B, (C, 1))
        it.hide("c")
        later = await it.question(2, "b")
        assert dict(later.goals) == {it.me: 3, B: 2}
        it.reply(later, B)

        found = await it.answer()
        assert (found.first_asked_peers, sorted(found.present_peers)) == (("b", "c"), ["b"])

    told(story)

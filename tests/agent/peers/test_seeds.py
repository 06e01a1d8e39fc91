"""Seeds are looked for as long as the agent runs: greeted all at once, and dialled in between."""

import asyncio
import contextlib
from collections import Counter
from collections.abc import AsyncIterator, Iterable

import pytest

from discoagent.agent.peers import seeds as module
from discoagent.agent.peers.seeds import DIALS_PER_ROUND, Seeds
from discoagent.core.effects import DialOutcome, Greeted
from discoagent.core.entry import ReplicaId
from tests.waiting import DEADLINE, until

HERE, OTHER, LOST = "127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"


class Agent:
    """The agent as the search for seeds sees it: records each greeted endpoint."""

    def __init__(self) -> None:
        self.greeted: list[str] = []
        self.reached: dict[str, str] = {}
        self.accepted: set[str] = set()
        self._changed = asyncio.Event()
        self.seeds = Seeds(
            self._greet, lambda: self.reached, lambda _: None, self.accepted.__contains__
        )

    def _greet(self, endpoints: Iterable[str]) -> None:
        self.greeted += endpoints
        self._changed.set()

    def meet(self, endpoint: str, node: str, *, elsewhere: bool = False) -> None:
        """Take in that this node answers there, and is reached there, or elsewhere, from now on."""
        self.reached["elsewhere" if elsewhere else endpoint] = node
        self.seeds.on_welcome(Greeted(endpoint, ReplicaId(node, 1)))

    async def until_greeted(self, endpoint: str) -> None:
        """Wait until an endpoint is greeted."""
        async with asyncio.timeout(DEADLINE):
            while endpoint not in self.greeted:
                self._changed.clear()
                await self._changed.wait()


@contextlib.asynccontextmanager
async def looking(agent: Agent, *seeds: str) -> AsyncIterator[None]:
    """Look for these; when the block begins, all were greeted once, and that is forgotten."""
    agent.seeds.set_seeds(seeds)
    search = asyncio.ensure_future(agent.seeds.run())
    try:
        await agent.until_greeted(seeds[-1])
        agent.greeted.clear()
        yield
    finally:
        search.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await search


def test_answers_of_peers_that_are_no_seeds_are_not_remembered() -> None:
    """An agent that runs for years meets many."""

    async def story() -> dict[str, str]:
        seeds = Agent().seeds
        seeds.set_seeds(["127.0.0.1:1"])
        seeds._endpoints_by_seed = {"127.0.0.1:1": ("127.0.0.1:1",)}
        for number in range(1_000):
            seeds.on_welcome(Greeted(f"127.0.0.1:{number}", ReplicaId(str(number), 1)))
        seeds._dial_unreached()
        return seeds._node_by_endpoint

    assert asyncio.run(story()) == {"127.0.0.1:1": "1"}


def test_a_seed_that_has_accepted_the_connection_is_not_dialled():
    """It is slow, and a dial would be more work for it."""

    async def story():
        agent = Agent()
        agent.accepted.add(HERE)
        agent.seeds.set_seeds([HERE])
        agent.seeds._endpoints_by_seed = {HERE: (HERE,)}
        return (
            agent.seeds._dial_unreached(),
            len(agent.seeds._dial_tasks),
            agent.seeds.is_host_up(HERE),
        )

    assert asyncio.run(story()) == (True, 0, True)


class Network:
    """Takes the place of `dial`, so that a test decides when a dial ends, and how."""

    def __init__(self) -> None:
        self.listening: set[str] = set()
        self.dials = Counter[str]()
        self.answering = asyncio.Event()  # while it is clear, those that listen do not answer yet
        self.answering.set()

    async def dial(self, endpoint: str) -> DialOutcome:
        self.dials[endpoint] += 1
        if endpoint not in self.listening:
            return DialOutcome.REFUSED
        await self.answering.wait()
        return DialOutcome.OPEN

    async def until_dialled(self, endpoint: str, times: int) -> None:
        """Wait for so many further dials of an endpoint."""
        wanted = self.dials[endpoint] + times
        await until(lambda: self.dials[endpoint] >= wanted)


@pytest.fixture
def network(monkeypatch: pytest.MonkeyPatch) -> Network:
    made = Network()
    monkeypatch.setattr(module, "dial", made.dial)
    return made


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the pause between rounds, and look up names again only after many of them."""
    monkeypatch.setattr(module, "ROUND_SECONDS", 0.01)
    monkeypatch.setattr(module, "ROUNDS_PER_LOOKUP", 1_000_000)


@pytest.mark.parametrize("slow", [False, True], ids=["at once", "after several rounds"])
async def test_a_lost_seed_is_greeted_as_soon_as_it_answers(network: Network, slow: bool) -> None:
    """Also long after other seeds were reached; once, because it may be of another cluster."""
    agent = Agent()
    agent.meet(HERE, "b")
    async with looking(agent, HERE, OTHER, LOST):
        await network.until_dialled(LOST, 2)
        assert agent.greeted == []
        network.listening.add(LOST)
        if slow:
            network.answering.clear()
            await network.until_dialled(LOST, 3)
            network.answering.set()
        await agent.until_greeted(LOST)
        dials = network.dials[LOST]
        await network.until_dialled(OTHER, 5)  # as many rounds

        assert agent.greeted == [LOST]
        assert network.dials[LOST] == dials


@pytest.mark.parametrize("elsewhere", [False, True])
async def test_a_reached_seed_is_not_dialled(network: Network, elsewhere: bool) -> None:
    """Be it by another address; until it is lost: every second then."""
    agent = Agent()
    agent.meet(HERE, "b", elsewhere=elsewhere)
    network.listening.add(HERE)
    async with looking(agent, HERE, LOST):
        await network.until_dialled(LOST, 2)
        assert network.dials[HERE] == 0
        agent.reached.clear()
        await agent.until_greeted(HERE)

        assert agent.greeted == [HERE]


async def test_so_many_are_dialled_in_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    """A share of them each second."""
    agent = Agent()
    agent.meet("127.0.0.1:1", "b")
    turns, over = [set[str]()], asyncio.Event()

    async def silent(endpoint: str) -> DialOutcome:
        if len(turns[-1]) == DIALS_PER_ROUND:
            turns.append(set())
        turns[-1].add(endpoint)
        if len(turns) == 4:
            over.set()
        return DialOutcome.SILENT

    monkeypatch.setattr(module, "dial", silent)
    many = [f"127.0.0.1:{number}" for number in range(1, 2 * DIALS_PER_ROUND + 2)]
    async with looking(agent, *many):
        await asyncio.wait_for(over.wait(), DEADLINE)

    assert turns[0] | turns[1] == set(many[1:])
    assert turns[2] == turns[0]


@pytest.mark.usefixtures("network")
async def test_a_failed_dial_spares_a_handshake_that_began_meanwhile() -> None:
    unreachable: list[str] = []
    seeds = module.Seeds(lambda _: None, dict, unreachable.append, lambda it: it == HERE)
    await seeds._dial_and_greet(HERE)
    await seeds._dial_and_greet(LOST)

    assert unreachable == [LOST]

"""Aimed worlds: replication acknowledgements, and first contact with foreign agents."""

from collections.abc import Sequence

from discoagent.core.effects import Answer, Effect, HelloRefused, NameConflict, SeenBy
from discoagent.core.entry import ReplicaId
from discoagent.core.messages import WIRE, Hello, Message, Refusal, RefusalKind, Welcome
from discoagent.sim import World
from discoagent.wire import codec
from tests.sim.worlds import state, three

STRANGER = ReplicaId("x", 5)


class Heard:
    """The effects of one agent, besides sending."""

    def __init__(self, world: World, name: str) -> None:
        self.effects: list[Effect] = []
        self._host = world.hosts[name]
        self._run = self._host._run
        self._host._run = self._note  # type: ignore[method-assign]

    def _note(self, effect: Effect) -> None:
        self.effects.append(effect)
        if not isinstance(effect, Answer) or effect.to.node in self._host.world.hosts:
            self._run(effect)  # a stranger has no host to be answered at

    def seen(self) -> dict[str, bool]:
        """Return the nodes that have answered, and whether each had reached all clocks."""
        return {it.node: not it.behind for it in self.effects if isinstance(it, SeenBy)}

    def refused(self) -> list[tuple[RefusalKind, bool]]:
        """Return the refusals, and whether each was ours."""
        return [(it.kind, it.by_us) for it in self.effects if isinstance(it, HelloRefused)]


def asks(world: World, name: str, of: str, more: int, patience: float) -> int:
    """Ask all peers of one agent whether they hold another's chain, `more` steps from now."""
    host = world.hosts[name]
    owner = world.replica(of)
    goals = {owner.id: owner.own.clock + more}
    number, _, effects = world.replica(name).ask_seen(goals, patience, host.clock())
    host.done("asks who has seen it", effects)
    return number


def comes(world: World, name: str, message: Message, sender: ReplicaId) -> None:
    """Let a message come to an agent, wherever it is from."""
    world.hosts[name].arrived(codec.encode(message, sender))


def hello(
    cluster: str = "sim", endpoint: str = "x:7000", versions: Sequence[int] = WIRE, number: int = 1
) -> Hello:
    """Return a greeting."""
    return Hello(number, cluster, endpoint, (versions[0], versions[1]), (), 0, 0)


def said_to(world: World, name: str, endpoint: str) -> int:
    """Return the number of the greeting that is under way to an endpoint."""
    return world.replica(name)._greeter._pending_by_endpoint[endpoint].number


# ---- acknowledgements


def test_reached_clocks_are_acknowledged_at_once() -> None:
    world = three()
    heard = Heard(world, "a")

    asks(world, "a", "a", 0, patience=5)
    world.until(lambda: len(heard.seen()) == 2, within=1)

    assert heard.seen() == {"b": True, "c": True}


def test_a_later_step_is_acknowledged_when_it_arrives() -> None:
    """Also by its owner; over a cut when another way is found."""
    world = three()
    heard = Heard(world, "a")
    world.cut("b", "c")

    asks(world, "a", "b", 1, patience=30)
    world.run(1)
    assert heard.seen() == {}
    world.register("b", "db", "late")
    world.until(lambda: len(heard.seen()) == 2, within=5)

    assert heard.seen() == {"b": True, "c": True}


def test_a_missing_step_is_reported_when_the_time_is_over() -> None:
    """At once where there is none."""
    world = three()
    heard = Heard(world, "a")

    asks(world, "a", "b", 9, patience=2)
    world.run(1)
    assert heard.seen() == {}
    world.until(lambda: len(heard.seen()) == 2, within=2)
    assert heard.seen() == {"b": False, "c": False}

    heard.effects.clear()
    asks(world, "a", "b", 9, patience=0)
    world.until(lambda: len(heard.seen()) == 2, within=1)
    assert heard.seen() == {"b": False, "c": False}


def test_cancelled_questions_and_silent_peers() -> None:
    """An answer to a cancelled question is counted and ignored."""
    world = three()
    heard = Heard(world, "a")
    world.replica("a").forget_seen(asks(world, "a", "a", 0, patience=1))
    world.run(2)
    assert heard.seen() == {}
    assert world.replica("a").counters["seen-unasked"] == 2

    world.power_off("c")
    asks(world, "a", "a", 0, patience=1)
    world.run(5)
    assert heard.seen() == {"b": True}


def test_a_later_incarnation_is_beyond_every_clock_of_the_former() -> None:
    world = three()
    heard = Heard(world, "a")
    former = world.replica("b").id
    world.stop("b")
    world.start("b")
    world.settle()

    host = world.hosts["a"]
    _, names, effects = world.replica("a").ask_seen({former: 99}, 1.0, host.clock(), ["c"])
    host.done("asks of the former life", effects)
    world.run(0.5)

    assert names == ["c"]
    assert heard.seen() == {"c": True}


def test_without_peers_no_question_is_sent() -> None:
    world = World()
    world.start("a")
    world.run(1)

    assert world.replica("a").ask_seen({}, 1.0, world.hosts["a"].clock())[1:] == ([], [])


# ---- foreign agents


def test_another_cluster_and_another_wire_version_are_refused() -> None:
    """A refusal is reported once a minute, besides the stray first Hello of another cluster."""
    for greeting, kind, reports in (
        (hello(cluster="other"), RefusalKind.CLUSTER, 2),
        (hello(versions=(WIRE[1] + 1, WIRE[1] + 2)), RefusalKind.WIRE, 1),
    ):
        world = three()
        heard = Heard(world, "a")
        for _ in range(4):
            comes(world, "a", greeting, STRANGER)

        assert heard.refused() == [(kind, True)] * reports
        assert state(world, "a", "x") is None


def test_a_living_namesake_is_refused() -> None:
    """Of another node, once that one has answered, and of the one that is greeted."""
    for bearer in ("b", "a"):
        world = three()
        heard = Heard(world, "a")
        other = ReplicaId(bearer, world.replica(bearer).id.incarnation + 1)
        comes(world, "a", hello(endpoint="elsewhere:7000"), other)
        world.run(1)

        assert heard.refused() == [(RefusalKind.NAME, True)]
        world.run(10)
        assert len(world.shown("a")) == 3


def test_an_agent_that_is_refused_for_its_name_has_to_end() -> None:
    """Unless it knows other nodes already, or an operator had it greet there."""
    refusal = "the name is in use"
    for lonely, invited in ((True, False), (True, True), (False, False)):
        world = World() if lonely else three()
        if lonely:
            world.start("a")
            world.run(1)
        heard = Heard(world, "a")
        host, replica = world.hosts["a"], world.replica("a")
        verb = replica.join("x:7000", host.clock()) if invited else None
        host.done("greets", verb or replica.seeds(["x:7000"], host.clock()))
        number = said_to(world, "a", "x:7000")
        comes(world, "a", Refusal(number, RefusalKind.NAME, "sim", refusal), STRANGER)

        assert heard.refused() == [(RefusalKind.NAME, False)]
        ends = [it.text for it in heard.effects if isinstance(it, NameConflict)]
        assert ends == ([refusal] if lonely and not invited else [])


def test_an_unexpected_answer_is_ignored() -> None:
    """Nor does one of another cluster, or of our own name."""
    world = three()
    host, replica = world.hosts["a"], world.replica("a")
    before = len(world.events("a"))
    comes(world, "a", Refusal(99_999, RefusalKind.NAME, "sim", "go"), STRANGER)
    for sender, cluster in ((STRANGER, "other"), (ReplicaId("a", 1), "sim")):
        host.done("greets", replica.seeds(["x:7000"], host.clock()))
        number = said_to(world, "a", "x:7000")
        comes(world, "a", Welcome(number, cluster, "x:7000", WIRE, (), 0, ()), sender)

    assert replica.counters["refusal-unasked"] == 1
    assert replica.counters["welcome-unasked"] == 2
    assert (len(world.events("a")), state(world, "a", "x")) == (before, None)


def test_an_address_of_our_own_is_greeted_once() -> None:
    """Our own Hello comes back from that address, so it leads to ourselves."""
    world = three()
    host, replica = world.hosts["a"], world.replica("a")
    host.done("greets", replica.seeds(["also-a:7000"], host.clock()))
    number = said_to(world, "a", "also-a:7000")
    comes(world, "a", hello(endpoint="a:7000", number=number), replica.id)

    assert replica.seeds(["also-a:7000"], host.clock()) == []
    assert replica.join("also-a:7000", host.clock()) == []

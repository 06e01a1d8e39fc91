"""First contact: Hello, its retries, its answers and refusals."""

from copy import deepcopy

import pytest

from discoagent.core.effects import (
    Answer,
    Connect,
    Disconnect,
    Effect,
    Greeted,
    HelloRefused,
    IncarnationTooLow,
    NameConflict,
    NodeState,
    Send,
    StateChanged,
)
from discoagent.core.entry import Cause, ReplicaId
from discoagent.core.greeter import ANSWER_SECONDS, GREETING_TIMEOUT, LATE_SECONDS
from discoagent.core.handshake import REFUSAL_LOG_INTERVAL, REFUSED_SENDERS_MAX, Handshake
from discoagent.core.limits import GREETINGS_IN_FLIGHT
from discoagent.core.membership import Membership
from discoagent.core.messages import Hello, Refusal, RefusalKind, Standing, Welcome
from discoagent.core.timing import TICK
from tests.core.cluster import Cluster
from tests.core.vocabulary import A, B, C, forget, greeted_at, meet, record

WIRE = (1, 1)


@pytest.fixture
def handshake(members: Membership) -> Handshake:
    """Return the handshake of a."""
    return Handshake(members)


def hello(number: int = 1, endpoint: str = "a:1", clock: int = 0, cluster: str = "home") -> Hello:
    """Return a Hello."""
    return Hello(number, cluster, endpoint, WIRE, (), clock)


def welcome(number: int = 1, endpoint: str = "b:1", cluster: str = "home") -> Welcome:
    """Return a Welcome of a node that knows no other."""
    return Welcome(number, cluster, endpoint, WIRE, (), 0)


def answers(handshake: Handshake, answer: Welcome, by: ReplicaId, now: float) -> list[Effect]:
    """Deliver a node's answer to a Hello."""
    asked = handshake.greeter.take_unanswered(answer.number)
    assert asked is not None
    return handshake.on_welcome(answer, by, asked, now)[1]


class TestSaying:
    """Hellos: their receivers and intervals."""

    def test_once_until_it_is_answered_or_its_time_is_over(self, handshake: Handshake) -> None:
        """A second wish for the same greeting is no second greeting."""
        first = handshake.greeter.greet(["b:1", "b:1"], 1.0)

        assert first == [Connect("b:1"), Send(("b:1",), hello())]
        assert handshake.greeter.greet(["b:1"], 1.5) == []
        assert handshake.greeter.is_pending("b:1")
        assert handshake.greeter.tick(1.0 + GREETING_TIMEOUT) == []
        assert greeted_at(handshake.greeter.greet(["b:1"], 4.0)) == ["b:1"]

    def test_a_connection_waits_longer_than_a_hello(self, handshake: Handshake) -> None:
        """A host that is always slow answers over the connection of the first one."""
        handshake.greeter.greet(["b:1"], 1.0)
        handshake.greeter.tick(1.0 + GREETING_TIMEOUT)
        handshake.greeter.greet(["b:1"], 4.0)

        assert handshake.greeter.tick(0.9 + ANSWER_SECONDS) == []
        assert handshake.greeter.tick(1.0 + ANSWER_SECONDS) == [Disconnect("b:1")]

    def test_no_connection_waits_for_a_host_that_is_gone(self, handshake: Handshake) -> None:
        """Its socket would go on connecting, in addition to the dials of the agent."""
        handshake.greeter.greet(["b:1"], 1.0)
        handshake.greeter.on_unreachable("b:1")

        assert handshake.greeter.tick(1.0 + GREETING_TIMEOUT) == [Disconnect("b:1")]

    def test_few_connections_wait_for_long(self, handshake: Handshake) -> None:
        """Hundreds of former peers may be gone for good."""
        handshake.greeter.has_joined = True
        endpoints = [f"n{number}:1" for number in range(GREETINGS_IN_FLIGHT + 2)]
        handshake.greeter.greet(endpoints, 1.0)
        assert greeted_at(handshake.greeter.tick(1.0 + GREETING_TIMEOUT)) == endpoints[-2:]

        assert handshake.greeter.tick(1.0 + 2 * GREETING_TIMEOUT) == [
            Disconnect("n0:1"),
            Disconnect("n1:1"),
        ]

    def test_a_refusal_by_a_node_that_is_down(
        self, members: Membership, handshake: Handshake
    ) -> None:
        """The connection does not stay open: the endpoint belongs to another cluster now."""
        silent = Cause("node-down", b"", 7)
        members.hide(meet(members, B), NodeState.DOWN, silent, "silent", 11.0)
        handshake.greeter.greet(["b:1"], 20.0)
        handshake.on_refusal(Refusal(1, RefusalKind.CLUSTER, "other", "no"), C, 20.1)

        for at in (20.0 + GREETING_TIMEOUT, 19.9 + ANSWER_SECONDS):
            assert handshake.greeter.tick(at) == []
        assert handshake.greeter.tick(20.0 + ANSWER_SECONDS) == [Disconnect("b:1")]

    def test_never_to_ourselves(self, handshake: Handshake) -> None:
        """Our own endpoint in a list of seeds is passed by, even if an operator insists."""
        assert handshake.greeter.greet(["a:1"], 1.0) == []
        assert handshake.greeter.greet_now("a:1", 1.0) == []

    def test_never_again_by_another_address_of_ours(self, handshake: Handshake) -> None:
        """A Hello that comes back to its sender shows that the address dialled is our own."""
        handshake.greeter.greet(["localhost:1"], 1.0)

        answered = handshake.on_hello(hello(), A, 1.0)

        assert answered == (None, [Disconnect("localhost:1")])
        assert handshake.greeter.tick(1.0 + GREETING_TIMEOUT) == []
        assert handshake.greeter.greet(["localhost:1"], 9.0) == []

    def test_never_again_by_a_late_hello_of_our_own(self, handshake: Handshake) -> None:
        """Our own Hello arrives after its timeout, and still shows that the address is ours."""
        handshake.greeter.greet(["b:1"], 1.0)
        handshake.greeter.tick(1.0 + GREETING_TIMEOUT)

        assert handshake.on_hello(hello(1), A, 4.0) == (None, [Disconnect("b:1")])
        assert handshake.greeter.greet(["b:1"], 9.0) == []

    def test_again_if_a_forgotten_peer_of_that_address_sends_messages(self, members, handshake):
        """Our clone numbers its Hellos as we do, so one of them passed for ours to that peer."""
        forget(members, meet(members, B))
        handshake.greeter.greet(["b:1"], 21.0)
        handshake.on_hello(hello(1), A, 21.5)

        assert greeted_at(handshake.greeter.greet_if_hidden(B, 30.0)) == ["b:1"]

    def test_an_answer_that_comes_after_the_hello_of_an_operator(self, handshake):
        handshake.greeter.greet(["b:1"], 1.0)
        handshake.greeter.greet_for_operator("b:1", 1.5)

        assert handshake.greeter.take_unanswered(1).sent_at == 1.0

    def test_an_answer_that_comes_after_the_repetition(
        self, members: Membership, handshake: Handshake
    ) -> None:
        """It counts: on a busy host each of them may be that late."""
        handshake.greeter.greet(["b:1"], 1.0)
        handshake.greeter.tick(1.0 + GREETING_TIMEOUT)
        handshake.greeter.greet(["b:1"], 3.0)
        answers(handshake, welcome(1), B, 4.0)

        assert members.peers["b"].handshake_done
        handshake.greeter.greet(["c:1"], 5.0)
        for at in (7.0, 7.0 + LATE_SECONDS):
            handshake.greeter.tick(at)
        assert handshake.greeter.take_unanswered(3) is None

    def test_not_to_peers_that_are_known_and_welcomed(self, handshake: Handshake) -> None:
        """Seeds are offered again and again by the shell; friends need no second Hello."""
        handshake.greeter.greet(["b:1"], 1.0)
        answers(handshake, welcome(), B, 1.1)

        assert handshake.greeter.greet(["b:1"], 2.0) == []
        assert greeted_at(handshake.greeter.greet_now("b:1", 2.0)) == ["b:1"]

    def test_paced(self, handshake: Handshake) -> None:
        """No more than so many wait for their answers; each answer lets the next one go."""
        handshake.greeter.has_joined = True
        endpoints = [f"n{number}:1" for number in range(GREETINGS_IN_FLIGHT + 2)]

        assert (
            greeted_at(handshake.greeter.greet(endpoints, 1.0)) == endpoints[:GREETINGS_IN_FLIGHT]
        )
        assert greeted_at(answers(handshake, welcome(1, "n0:1"), ReplicaId("n0", 1), 1.1)) == [
            endpoints[GREETINGS_IN_FLIGHT]
        ]
        refused = Refusal(2, RefusalKind.CLUSTER, "other", "no")
        assert greeted_at(handshake.on_refusal(refused, ReplicaId("n1", 1), 1.2)) == endpoints[-1:]

    def test_again_to_a_present_peer_that_never_answered(
        self, members: Membership, handshake: Handshake
    ) -> None:
        """A peer that is known from reports is greeted until it answers; its link stays open
        meanwhile.
        """
        members.learn(B, "b:1", 0.0, 1.0, direct=False)

        assert greeted_at(handshake.greeter.tick(1.0)) == ["b:1"]
        assert handshake.greeter.tick(2.0) == []
        assert greeted_at(handshake.greeter.tick(3.0)) == ["b:1"]
        assert not any(isinstance(it, Disconnect) for it in handshake.greeter.tick(5.0))

    def test_not_at_every_tick_to_one_that_refuses(
        self, members: Membership, handshake: Handshake
    ) -> None:
        """A refusal is an answer: the next Hello waits as if none had come."""
        members.learn(B, "b:1", 0.0, 1.0, direct=False)
        handshake.greeter.tick(1.0)
        no = Refusal(1, RefusalKind.NAME, "home", "no")

        assert handshake.on_refusal(no, B, 1.1) == [
            HelloRefused(RefusalKind.NAME, "b:1", B, "home", "no", by_us=False)
        ]
        assert handshake.greeter.tick(1.0 + TICK) == []
        assert greeted_at(handshake.greeter.tick(1.0 + GREETING_TIMEOUT)) == ["b:1"]


class TestAnswering:
    """Effects of a received Hello."""

    def test_the_greeter_is_a_peer_before_it_is_answered(
        self, members: Membership, handshake: Handshake
    ) -> None:
        """So nothing that we change falls between its sync and our first delta to it."""
        peer, effects = handshake.on_hello(hello(4, "b:1"), B, 1.0)

        assert peer is members.peers["b"]
        assert effects == [
            Connect("b:1"),
            StateChanged(B, None, NodeState.ALIVE, ""),
            Answer(B, Welcome(4, "home", "a:1", WIRE, (), 0)),
        ]
        assert members.targets() == ("b:1",)

    def test_a_known_incarnation_moves(self, members: Membership, handshake: Handshake) -> None:
        """Once it is silent where it was, it is reached at the other endpoint."""
        handshake.on_hello(hello(1, "b:1"), B, 1.0)

        _, effects = handshake.on_hello(hello(2, "b:2"), B, 4.0)

        assert effects[:2] == [Disconnect("b:1"), Connect("b:2")]
        assert members.peers["b"].endpoint == "b:2"

    def test_a_late_hello_is_no_proof_that_a_node_runs(
        self, members: Membership, handshake: Handshake
    ) -> None:
        """A Hello from a node that is down may be old: the node is greeted, and shown if it
        answers.
        """
        peer, _ = handshake.on_hello(hello(1, "b:1"), B, 1.0)
        assert peer is not None
        members.hide(peer, NodeState.DOWN, members.cause("node-down"), "silent", 6.0)

        _, effects = handshake.on_hello(hello(2, "b:1"), B, 7.0)

        assert peer.state is NodeState.DOWN
        assert greeted_at(effects) == ["b:1"]

        effects = answers(handshake, welcome(1), B, 7.1)

        assert StateChanged(B, NodeState.DOWN, NodeState.ALIVE, "it answered") in effects

    @pytest.mark.parametrize("forgotten", [False, True])
    def test_an_incarnation_that_has_left(
        self, members: Membership, handshake: Handshake, *, forgotten: bool
    ) -> None:
        """It never returns, and is notified of that; a newer one is accepted."""
        peer, _ = handshake.on_hello(hello(1, "b:1"), B, 1.0)
        assert peer is not None
        peer.node.chain.clock = 2  # its record came and went
        members.hide(peer, NodeState.LEFT, members.cause("node-left"), "it left", 2.0)
        if forgotten:
            forget(members, peer)

        peer, (answer,) = handshake.on_hello(hello(2, "b:1"), B, 3.0)
        assert peer is None
        assert isinstance(answer, Answer)
        assert isinstance(answer.message, Welcome)
        assert [(it.replica, it.standing) for it in answer.message.members] == [(B, Standing.LEFT)]
        assert handshake.on_hello(hello(3, "b:1"), ReplicaId("b", 2), 3.0)[0] is not None


class TestRefusing:
    """Refusals, and their log lines."""

    def refusal(
        self, handshake: Handshake, said: Hello, by: ReplicaId, now: float = 1.0
    ) -> Refusal:
        """Return the refusal that a Hello meets."""
        peer, effects = handshake.on_hello(said, by, now)
        assert peer is None
        answers = [effect.message for effect in effects if isinstance(effect, Answer)]
        assert [type(answer) for answer in answers] == [Refusal]
        assert isinstance(answers[0], Refusal)
        return answers[0]

    def test_another_cluster(self, handshake: Handshake) -> None:
        """The sentence names both clusters, for both logs."""
        no = self.refusal(handshake, hello(3, "b:1", cluster="other"), B)

        assert no == Refusal(
            3,
            RefusalKind.CLUSTER,
            "home",
            "a at a:1 belongs to cluster 'home', b at b:1 to cluster 'other'",
        )

    @pytest.mark.parametrize("wire", [(2, 3), (0, 0)])
    def test_wire_versions_without_a_common_one(
        self, handshake: Handshake, wire: tuple[int, int]
    ) -> None:
        """Both ranges are named."""
        no = self.refusal(handshake, Hello(1, "home", "b:1", wire), B)

        assert no.kind is RefusalKind.WIRE
        assert no.text == f"a speaks wire versions 1 to 1, b {wire[0]} to {wire[1]}"

    def test_our_own_name(self, handshake: Handshake) -> None:
        """A namesake of ours is refused by ourselves."""
        no = self.refusal(handshake, hello(1, "b:1"), ReplicaId("a", 2))

        assert no.kind is RefusalKind.NAME
        assert no.text.startswith("node name a is in use at a:1, last seen 0.0 s ago: ")

    def test_a_name_that_a_present_node_has(self, handshake: Handshake) -> None:
        """Elsewhere: refused. Once the other is silent, or from the same endpoint: welcome."""
        handshake.on_hello(hello(1, "b:1"), B, 1.0)
        newer = ReplicaId("b", 2)

        no = self.refusal(handshake, hello(1, "x:1"), newer, 1.5)

        assert no.text.startswith("node name b is in use at b:1, last seen 0.5 s ago: ")
        assert handshake.on_hello(hello(2, "x:1"), newer, 4.0)[0] is not None

    @pytest.mark.parametrize(
        "copied", [hello(1, "x:1"), hello(2, "a:1")], ids=["endpoint", "number"]
    )
    def test_a_copy_of_our_host(self, handshake: Handshake, copied: Hello) -> None:
        """A Hello of ours that we never sent is that of a copy of this host."""
        handshake.greeter.greet(["b:1"], 1.0)

        no = self.refusal(handshake, copied, A)

        assert no.kind is RefusalKind.COPY
        assert no.text.startswith(
            "a.1 is already running at a:1, last seen 0.0 s ago: this host is a"
        )

    def test_a_copy_of_another_host(self, handshake: Handshake) -> None:
        """An endpoint does not change within one incarnation."""
        handshake.on_hello(hello(1, "b:1"), B, 1.0)

        no = self.refusal(handshake, hello(2, "x:1"), B, 1.5)

        assert no.kind is RefusalKind.COPY
        assert no.text.startswith("b.1 is already running at b:1, last seen 0.5 s ago")

    def test_two_names_with_one_hash(
        self, members: Membership, handshake: Handshake, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """Heartbeats could not distinguish the two names."""
        handshake.on_hello(hello(1, "b:1"), B, 1.0)
        of_b = members.peers["b"].node.hash
        monkeypatch.setattr("discoagent.core.handshake.name_hash", lambda _name: of_b)

        no = self.refusal(handshake, hello(1, "c:1"), C)

        assert no.text == "node names c and b have the same hash: rename one of them"

    def test_only_a_single_hello_from_another_cluster_is_stray(self, handshake: Handshake) -> None:
        """A seed is greeted again and again, and a former peer's address only once."""
        for now, is_stray in ((1.0, True), (11.0, False), (11.0 + REFUSAL_LOG_INTERVAL, True)):
            _, (_, note) = handshake.on_hello(hello(1, "b:1", cluster="other"), B, now)
            assert isinstance(note, HelloRefused)
            assert note.is_stray == is_stray

    def test_a_refusal_is_logged_once_a_minute(self, handshake: Handshake) -> None:
        """The log stays readable however often the node tries; each Hello is answered."""
        said = hello(1, "b:1", cluster="other")

        def noted(now: float, endpoint: str = "b:1") -> bool:
            _, effects = handshake.on_hello(hello(1, endpoint, cluster="other"), B, now)
            assert isinstance(effects[0], Answer)
            return len(effects) == 2

        assert said.cluster == "other"
        assert noted(0.0)  # a stray one
        assert noted(1.0)
        assert not noted(30.0)
        assert noted(1.0 + REFUSAL_LOG_INTERVAL)
        for number in range(REFUSED_SENDERS_MAX):
            assert noted(70.0, f"n{number}:1")
        assert noted(70.5, "b:1")  # so many more came between that it was forgotten


class TestBeingAnswered:
    """Effects of an answer to our Hello."""

    def test_a_first_welcome_is_a_sign_from_its_arrival(
        self, members: Membership, handshake: Handshake
    ) -> None:
        """The Hello may have waited for the peer to start."""
        handshake.greeter.greet(["b:1"], 1.0)

        effects = answers(handshake, welcome(), B, 2.5)

        assert effects == [
            Connect("b:1"),
            StateChanged(B, None, NodeState.ALIVE, ""),
            Greeted("b:1", B),
        ]
        assert members.peers["b"].liveness.direct_at == 2.5

    def test_a_further_welcome_is_a_sign_from_the_time_of_the_question(
        self, members: Membership, handshake: Handshake
    ) -> None:
        """The time of the answer is unknown: it is merely later than our question."""
        peer = meet(members, B)
        handshake.greeter.greet_now("b:1", 11.0)

        answers(handshake, welcome(), B, 12.5)

        assert peer.liveness.direct_at == 11.0

    def test_an_answer_to_a_later_question_takes_a_farewell_back(
        self, members: Membership, handshake: Handshake
    ) -> None:
        """Peers may have reported the farewell by mistake; an earlier question may overtake it."""
        peer = meet(members, B)
        handshake.greeter.greet_now("b:1", 11.0)
        peer.liveness.is_stopping, peer.state_since = True, 12.0
        answers(handshake, welcome(1), B, 12.5)
        assert peer.liveness.is_stopping

        handshake.greeter.greet_now("b:1", 13.0)
        answers(handshake, welcome(2), B, 13.5)
        assert not peer.liveness.is_stopping

    def test_one_link_a_peer(self, handshake: Handshake) -> None:
        """The link to a seed's other address is closed once the right one is known."""
        handshake.greeter.greet(["localhost:2"], 1.0)

        effects = answers(handshake, welcome(1, "b:1"), B, 1.1)

        assert Disconnect("localhost:2") in effects
        assert Greeted("localhost:2", B) in effects

    def test_a_peer_s_endpoint_where_another_one_answers(self, handshake: Handshake) -> None:
        """Reports of that peer must not make one greeting follow the other."""
        handshake.greeter.greet(["c:1"], 1.0)
        answers(handshake, welcome(1, "b:1"), B, 1.1)

        assert handshake.greeter.greet(["c:1"], 1.1) == []
        handshake.greeter.tick(1.0 + GREETING_TIMEOUT)
        assert greeted_at(handshake.greeter.greet(["c:1"], 1.0 + GREETING_TIMEOUT)) == ["c:1"]

    @pytest.mark.parametrize(
        ("by", "cluster"), [(B, "other"), (ReplicaId("a", 9), "home")], ids=["cluster", "own name"]
    )
    def test_nonsense_is_counted(
        self, members: Membership, handshake: Handshake, by: ReplicaId, cluster: str
    ) -> None:
        """A Welcome of another cluster, or under our own name, is counted and dropped."""
        handshake.greeter.greet(["b:1"], 1.0)

        assert answers(handshake, welcome(1, cluster=cluster), by, 1.1) == []
        assert members.counters == {"welcome-unasked": 1}

    def test_an_unexpected_answer(self, members: Membership, handshake: Handshake) -> None:
        """Neither a Welcome nor a Refusal counts twice."""
        handshake.greeter.greet(["b:1"], 1.0)
        no = Refusal(1, RefusalKind.CLUSTER, "other", "no")
        handshake.on_refusal(no, B, 1.1)

        assert handshake.on_refusal(no, B, 1.2) == []
        assert members.counters == {"refusal-unasked": 1}

    def test_a_late_answer_of_an_older_incarnation_is_ignored(
        self, members: Membership, handshake: Handshake
    ) -> None:
        """An answer that a former incarnation sent before it ended is late."""
        handshake.on_hello(hello(1, "b:1"), ReplicaId("b", 2), 1.0)
        handshake.greeter.greet_now("b:1", 1.0)

        assert answers(handshake, welcome(), B, 1.1) == []
        assert members.peers["b"].replica.incarnation == 2

    def test_a_refusal_lets_go_of_a_stranger(self, handshake: Handshake) -> None:
        """Another cluster's agent at a seed's address is not dialled on."""
        handshake.greeter.greet(["x:1"], 1.0)

        assert handshake.on_refusal(Refusal(1, RefusalKind.CLUSTER, "other", "no"), B, 1.1) == [
            HelloRefused(RefusalKind.CLUSTER, "x:1", B, "other", "no", by_us=False),
            Disconnect("x:1"),
        ]

    def test_a_taken_name_ends_an_agent_without_peers(
        self, members: Membership, handshake: Handshake
    ) -> None:
        """Among peers the old entry may be stale and resolves itself; an agent that is alone must
        report it at once.
        """
        no = Refusal(1, RefusalKind.NAME, "home", "taken")
        handshake.greeter.greet(["x:1"], 1.0)

        assert NameConflict("taken") in handshake.on_refusal(no, B, 1.1)

        members.learn(C, "c:1", 0.0, 1.2, direct=True)
        handshake.greeter.greet(["x:1"], 1.3)

        assert NameConflict("taken") not in handshake.on_refusal(
            Refusal(2, RefusalKind.NAME, "home", "taken"), B, 1.4
        )

    def test_one_refusal_while_another_hello_is_pending(
        self, members: Membership, handshake: Handshake
    ) -> None:
        """A hostile seed cannot end an agent that another one accepts."""
        handshake.greeter.greet(["x:1", "y:1"], 1.0)
        no = Refusal(1, RefusalKind.NAME, "home", "taken")
        assert NameConflict("taken") not in handshake.on_refusal(no, B, 1.1)
        assert NameConflict("taken") in deepcopy(handshake).name_conflicts.decide(3.2)

        members.learn(C, "y:1", 0.0, 1.2, direct=True)
        assert NameConflict("taken") not in handshake.name_conflicts.decide(3.2)

    def test_a_copy_takes_a_higher_incarnation(self, handshake: Handshake) -> None:
        """Then its name is refused, if the first agent is really running."""
        handshake.greeter.greet_for_operator("x:1", 1.0)

        no = Refusal(1, RefusalKind.COPY, "home", "lived twice")
        assert IncarnationTooLow(A.incarnation) in handshake.on_refusal(no, B, 1.1)

    def test_a_failed_join_by_an_operator_ends_no_agent(self, handshake: Handshake) -> None:
        """The agent reports that its name is taken in the other cluster, and continues to serve."""
        for number in (1, 2):
            handshake.greeter.greet_for_operator("x:1", 1.0)
            refused = handshake.on_refusal(Refusal(number, RefusalKind.NAME, "home", "no"), B, 1.1)

            assert [type(effect) for effect in refused] == [HelloRefused, Disconnect]


def test_two_nodes_that_greet_each_other_at_once(cluster: Cluster) -> None:
    """Both send a Hello, both answer, and each lists the other once."""
    a = cluster.bare("a", record=record("a:1"))
    b = cluster.bare("b", record=record("b:1"))
    to_b, to_a = a.seeds(["b:1"], cluster.now), b.seeds(["a:1"], cluster.now)
    cluster.run("a", to_b)
    cluster.run("b", to_a)

    assert [view.replica for view in a.members(cluster.now)] == [A, B]
    assert [view.replica for view in b.members(cluster.now)] == [A, B]

"""The dispatcher: the effects of each kind of message."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from discoagent.core.dispatch import HASH_DIFFERS_MAX
from discoagent.core.effects import (
    Answer,
    Disconnect,
    Effect,
    NodeState,
    ReportedDown,
    Send,
    StateChanged,
)
from discoagent.core.entry import ReplicaId
from discoagent.core.messages import (
    Delta,
    DeltaMessage,
    Digest,
    DigestReply,
    Envelope,
    Farewell,
    Heartbeat,
    Hello,
    MemberReport,
    Message,
    Notice,
    Parting,
    Probe,
    ProbeReply,
    Refusal,
    RefusalKind,
    Removal,
    Seen,
    Standing,
    SyncChunk,
    SyncRequest,
    Want,
    Welcome,
)
from discoagent.core.peer import Peer
from discoagent.core.replica import Replica
from tests.core.cluster import Cluster
from tests.core.vocabulary import LEFT, REGISTERED, A, B, C, added, entry, removed

E1, E2 = entry("1"), entry("2")
B2 = ReplicaId("b", 2)


@pytest.fixture
def a(cluster: Cluster) -> Replica:
    """Return a, which knows b; b has one entry, at clock 2."""
    a = cluster.start("a")
    cluster.start("b", "a")
    cluster.put("b", E1)
    cluster.kill("b")
    return a


@pytest.fixture
def b(a: Replica) -> Peer:
    """Return b as a knows it."""
    return a._members.peers["b"]


@pytest.fixture
def says(cluster: Cluster, a: Replica) -> Callable[..., list[Effect]]:
    """Return a function that delivers a message to a, from b or another node."""

    def say(message: Message, by: ReplicaId | None = B) -> list[Effect]:
        effects = a.receive(Envelope(message, by), cluster.now)
        cluster._carry_out("a", effects)
        return effects

    return say


Says = Callable[..., list[Effect]]


def beat(
    b: Peer, number: int, *, clock: int = 2, spoiled: int = 0, incarnation: int = 1
) -> Heartbeat:
    """Return a heartbeat of b's; its hash is right unless spoiled."""
    chain_hash = b.node.chain.hash ^ spoiled
    return Heartbeat(b.node.hash, incarnation, number, clock, 0, 0, chain_hash)


class TestStrangers:
    """Messages of unknown nodes are counted and ignored."""

    @pytest.mark.parametrize(
        ("message", "reason"),
        [
            (DeltaMessage((Delta(C, 0, 1, {}, {}),)), "delta-unknown"),
            (Farewell(Parting.RESTART), "farewell-unknown"),
            (Digest(1, ((C, 1),)), "digest-unknown"),
            (Probe(1, ("b",)), "probe-unknown"),
            (DigestReply(1, ()), "digest-unasked"),
            (ProbeReply(1, ()), "probe-unasked"),
            (SyncChunk(9, last=True, parts=()), "chunk-unasked"),
            (Welcome(9, "home", "c:1", (1, 1), (), 1), "welcome-unasked"),
        ],
        ids=lambda it: it if isinstance(it, str) else "",
    )
    def test_by_reason(self, a: Replica, says: Says, message: Message, reason: str) -> None:
        """Each kind has its word, for operators to see."""
        assert says(message, C) == []
        assert a.counters == {reason: 1}

    def test_a_node_that_was_only_forgotten(self, cluster: Cluster, a: Replica, says: Says) -> None:
        """The node evidently runs, so it is greeted: its answer would bring it back."""
        cluster.wait(6)
        cluster.run("a", a.forget("b", REGISTERED, cluster.now))

        effects = says(Digest(1, ((B, 1),)))
        known = a._members.digests.set
        assert [it.message for it in effects if isinstance(it, Send)] == [
            Hello(2, "home", "a:1", (1, 1), (), 2, known)
        ]
        assert says(Digest(1, ((B2, 1),)), B2) == []

    def test_a_question_without_a_sender(self, a: Replica, says: Says) -> None:
        """There is no address to answer to."""
        assert says(Hello(1, "home", "c:1", (1, 1)), None) == []
        assert a.counters == {"no-sender": 1}

    def test_a_heartbeat_of_an_unknown_node(self, a: Replica, b: Peer, says: Says) -> None:
        """Nor of an incarnation that is over; its Hello arrives by another socket."""
        says(Heartbeat(1, 1, 1, 1, 0, 0, 0), None)
        says(beat(b, 9, incarnation=0), None)

        assert a.counters == {"heartbeat-unknown": 2}

    def test_only_the_owner_pushes_its_deltas(self, a: Replica, says: Says) -> None:
        """A delta is pushed by its owner alone."""
        says(DeltaMessage((Delta(B, 2, 3, {3: (E2, REGISTERED)}, {}),)), B)

        assert says(DeltaMessage((Delta(C, 0, 1, {}, {}),)), B) == []
        assert says(DeltaMessage((Delta(B2, 0, 1, {}, {}),)), B2) == []
        assert a.counters == {"delta-unknown": 2}


class TestHeartbeats:
    """A clock ahead, a different hash, a newer incarnation."""

    def test_a_newer_incarnation_is_greeted_at_its_old_endpoint(
        self, cluster: Cluster, b: Peer, says: Says
    ) -> None:
        """A heartbeat contains no endpoint; one Hello is enough."""
        effects = says(beat(b, 1, incarnation=2), None)

        known = cluster.running["a"]._members.digests.set
        assert [it.message for it in effects if isinstance(it, Send)] == [
            Hello(2, "home", "a:1", (1, 1), (), 1, known)
        ]
        assert says(beat(b, 2, incarnation=2), None) == []
        assert cluster.running["a"].members(cluster.now)[1].replica == B

    def test_a_known_beat_is_ignored(self, b: Peer, says: Says) -> None:
        """Not even of a clock."""
        says(beat(b, 50), None)

        assert says(beat(b, 50, clock=9), None) == []
        assert not any(isinstance(it, Send) for it in says(beat(b, 51, clock=9), None))

    def test_a_chain_that_differs_from_its_owner_s_is_fetched_again(
        self, a: Replica, b: Peer, says: Says
    ) -> None:
        """Its hash differs at the same clock repeatedly; the old entries stay visible until the
        answer.
        """
        for number in range(HASH_DIFFERS_MAX - 1):
            assert says(beat(b, 50 + number, spoiled=1), None) == []
        says(beat(b, 60), None)  # right again: the difference was a race
        for number in range(HASH_DIFFERS_MAX - 1):
            says(beat(b, 70 + number, spoiled=1), None)

        (asked,) = says(beat(b, 80, spoiled=1), None)

        assert isinstance(asked, Send)
        assert isinstance(asked.message, SyncRequest)
        assert [want.since for want in asked.message.wants] == [0]
        assert a.counters["chain-hash"] == 1
        assert [it.entry for it in a.lookup(E1.kind)] == [E1]

    def test_one_that_is_behind_its_own_delta(self, b: Peer, says: Says) -> None:
        """It was sent before, and came after: the two travel on different sockets."""
        assert says(beat(b, 50, clock=1, spoiled=1), None) == []


class TestFarewells:
    """Farewells: restart and leave."""

    def test_a_leave_beyond_a_gap(self, a: Replica, b: Peer, says: Says) -> None:
        """The leaver answers no question any more: its word is enough."""
        closing = Delta(B, 4, 5, {}, {1: Removal(LEFT, 5)})

        effects = says(Farewell(Parting.LEAVE, closing))

        assert [it for it in effects if not isinstance(it, Send)] == [
            removed("b", E1, LEFT),
            StateChanged(B, NodeState.ALIVE, NodeState.LEFT, "it left the cluster"),
            Disconnect("b:1"),
        ]
        assert b.state is NodeState.LEFT
        assert says(Farewell(Parting.LEAVE, closing)) == []
        assert list(a.lookup(E1.kind)) == []

    def test_a_leave_without_a_cause(self, b: Peer, says: Says) -> None:
        """It has left all the same."""
        assert says(Farewell(Parting.LEAVE))[0] == removed("b", E1, LEFT._replace(at=0))
        assert b.state is NodeState.LEFT

    def test_a_late_heartbeat_does_not_bring_it_back(self, b: Peer, says: Says) -> None:
        """The two travel on different sockets."""
        says(Farewell(Parting.LEAVE))

        assert says(beat(b, 99), None) == []
        assert b.state is NodeState.LEFT


class TestGreetings:
    """Effects that remain after a handshake."""

    def test_a_refusal_reaches_it(self, cluster: Cluster, a: Replica, says: Says) -> None:
        """The refusal takes effect, whichever node sent it."""
        a.seeds(["x:1"], cluster.now)
        (asked,) = a._greeter._pending_by_endpoint.values()
        says(Refusal(asked.number, RefusalKind.CLUSTER, "other", "no"), C)

        assert cluster.said()[-1] == "a: is refused by c.1, CLUSTER"

    def test_an_answer_of_an_incarnation_that_is_over(
        self, cluster: Cluster, a: Replica, says: Says
    ) -> None:
        """It is ignored, and sets no goal for readiness."""
        a.join("b:1", cluster.now)
        (asked,) = a._greeter._pending_by_endpoint.values()
        old = ReplicaId("b", 0)

        assert says(Welcome(asked.number, "home", "b:1", (1, 1), (), 9), old) == []

    def test_an_exchange_that_was_of_no_use(self, cluster: Cluster, b: Peer, says: Says) -> None:
        """The next one with that peer waits longer."""
        for number in range(50, 60):
            cluster.now += 0.5
            says(beat(b, number), None)
        b.digests.backoff_seconds = 8.0
        (number,) = [it.number for it in _questions(cluster)]
        says(DigestReply(number, ()))

        assert b.digests.backoff_seconds == 8.0


def _questions(cluster: Cluster) -> list[Digest]:
    sent = [it.message for it in cluster.effects["a"] if isinstance(it, Send)]
    return [it for it in sent if isinstance(it, Digest)][-1:]


class TestAnswers:
    """Answers to the questions of peers."""

    def test_a_probe(self, cluster: Cluster, says: Says) -> None:
        """The answer has ages; unknown nodes are left out."""
        cluster.start("c", "a")
        (answer,) = says(Probe(7, ("b", "x")), C)

        assert isinstance(answer, Answer)
        assert isinstance(answer.message, ProbeReply)
        assert (answer.to, answer.message.number) == (C, 7)
        assert [it.replica for it in answer.message.members] == [B]

    def test_a_digest_shows_what_we_lack(self, cluster: Cluster, says: Says) -> None:
        """Before we answer it with what we know."""
        cluster.start("c", "a")
        cluster.said()
        effects = says(Digest(3, ((C, 1), (B, 5), (ReplicaId("x", 1), 9))), C)
        cluster.deliver()

        assert isinstance(effects[0], Answer)
        assert cluster.said()[:2] == [
            "a -> c  DigestReply b.1 at 2",
            "a -x b  SyncRequest b.1 after 2",
        ]

    def test_steps_of_one_turn_are_separate_events(self, b: Peer, says: Says) -> None:
        """A message may hold several deltas, and a gap after them."""
        two = entry("1", b"v2")
        effects = says(
            DeltaMessage(
                (
                    Delta(B, 2, 3, {3: (E2, REGISTERED)}, {}),
                    Delta(B, 5, 6, {6: (two, REGISTERED)}, {2: Removal(REGISTERED, 6)}),
                )
            )
        )

        assert effects[0] == added("b", E2, clock=3)
        assert isinstance(effects[1], Send)
        assert b.node.chain.gap == 6


class TestReadiness:
    """Ready once all is here that the first Welcome listed."""

    def test_no_welcome_yet(self, cluster: Cluster) -> None:
        """The shell decides how long to wait."""
        assert not cluster.start("a", "x").ready

    def test_not_before_all_is_here(self, cluster: Cluster) -> None:
        """The chains that the welcoming peer holds of third nodes count too."""
        cluster.start("a")
        cluster.start("b", "a")
        cluster.put("b", E1)
        cluster.lose = lambda by, to, message: (
            to == "c" and (by == "b" or isinstance(message, SyncChunk))
        )
        c = cluster.start("c", "a")
        asked = 1  # its first question was for both chains
        whole = cluster.running["a"].own.delta_since(0)
        assert whole is not None
        c.receive(Envelope(SyncChunk(asked, last=False, parts=(whole,)), A), cluster.now)

        assert not c.ready

        held = cluster.running["a"]._members.peers["b"].node.chain.delta_since(0)
        assert held is not None
        effects = c.receive(Envelope(SyncChunk(asked, last=True, parts=(held,)), A), cluster.now)
        cluster.run("c", effects)

        assert c.ready

    def test_a_listed_node_that_is_down_is_not_awaited(self, cluster: Cluster) -> None:
        """A node was in the Welcome's list, and went down before its chain arrived."""
        cluster.start("a")
        cluster.start("b", "a")
        cluster.put("b", E1)
        cluster.lose = lambda _by, to, message: to == "c" and isinstance(message, SyncChunk)
        c = cluster.start("c", "a")
        cluster.kill("a")
        cluster.kill("b")

        assert not c.ready

        cluster.wait(6)

        assert c.ready


class TestTheLost:
    """A peer that is down here and sends messages."""

    @pytest.fixture
    def lost(self, cluster: Cluster, b: Peer) -> Peer:
        """Return b after it was down for long."""
        cluster.wait(20)
        assert b.state is NodeState.DOWN
        cluster.said()
        return b

    @pytest.mark.parametrize(
        "message",
        [
            Digest(1, ((B, 1),)),
            Probe(1, ("c",)),
            Seen(1, ((A, 1),), 0),
            SyncRequest(1, (Want(A, 0),)),
            DeltaMessage((Delta(B, 2, 3, {3: (E2, REGISTERED)}, {}),)),
        ],
        ids=lambda it: type(it).__name__,
    )
    def test_is_greeted_back(self, lost: Peer, says: Says, message: Message) -> None:
        """Its answer would bring it back."""
        greetings = [it for it in says(message) if isinstance(it, Send)]

        assert [it.endpoints for it in greetings if isinstance(it.message, Hello)] == [("b:1",)]
        assert lost.state is NodeState.DOWN

    def test_gets_a_notice_where_its_peers_do_not_reach_it(
        self, cluster: Cluster, lost: Peer, says: Says
    ) -> None:
        """Not before a greeting was in vain, and as often as it is greeted."""
        notices = []
        for _ in range(8):
            notices.append([it for it in map(message_of, says(Probe(1, ()))) if is_notice(it)])
            cluster.wait(0.5)

        assert [len(each) for each in notices] == [0, 0, 0, 0, 1, 0, 0, 0]
        (told,) = notices[4]
        assert isinstance(told, Notice)
        assert (told.you.replica, told.you.endpoint) == (B, "b:1")
        assert told.you.standing is Standing.DOWN

    @pytest.mark.parametrize("forgotten", [False, True])
    def test_gets_a_notice_after_a_single_message(
        self, cluster: Cluster, lost: Peer, says: Says, *, forgotten: bool
    ) -> None:
        """An idle node may send nothing else for half a minute."""
        if forgotten:
            cluster.run("a", cluster.running["a"].forget("b", REGISTERED, cluster.now))
        assert lost.state is NodeState.DOWN
        says(Probe(1, ()))
        cluster.effects["a"].clear()
        cluster.wait(2.5)

        (told,) = [it for it in map(message_of, cluster.effects["a"]) if is_notice(it)]
        assert isinstance(told, Notice)
        assert (told.you.endpoint, told.you.standing) == ("b:1", Standing.DOWN)

    def test_another_incarnation(self, lost: Peer, says: Says) -> None:
        """Only its Hello contains its endpoint."""
        assert not [it for it in says(Digest(1, ((B2, 1),)), B2) if isinstance(it, Send)]


def message_of(effect: Effect) -> Message | None:
    """Return the message that an effect sends, if it does."""
    return effect.message if isinstance(effect, Send | Answer) else None


def is_notice(message: Message | None) -> bool:
    """Is it a notice?"""
    return isinstance(message, Notice)


def test_a_notice_that_we_are_down(a: Replica, says: Says) -> None:
    """It reports the peer and the endpoint, unless the notice is about a former incarnation."""
    you = MemberReport(A, "old:1", 1, Standing.DOWN, 60_000)

    assert says(Notice(you)) == [ReportedDown(B, "old:1")]
    assert says(Notice(replace(you, replica=ReplicaId("a", 0)))) == []

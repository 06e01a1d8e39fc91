"""Anti-entropy: when two views differ for long enough, one asks, and how often."""

from itertools import pairwise

import pytest

from discoagent.core.anti_entropy import (
    BACK_OFF_MAX,
    DUE_AFTER,
    LATE_SECONDS,
    MAJORITY_PATIENCE,
    PAUSE,
    AntiEntropy,
)
from discoagent.core.effects import Answer, NodeState, Send
from discoagent.core.membership import Membership
from discoagent.core.messages import Digest, DigestReply, Heartbeat
from discoagent.core.peer import Peer
from tests.core.cluster import Cluster
from tests.core.vocabulary import A, B, C, D, entry, forget, join, meet, snapshot


@pytest.fixture
def anti_entropy(members: Membership) -> AntiEntropy:
    """Return the anti-entropy of a."""
    members.refresh_own_digests()
    return AntiEntropy(members)


@pytest.fixture
def b(members: Membership) -> Peer:
    """Return b, whose chain we hold at clock 1."""
    peer = meet(members, B)
    join(members, peer, snapshot(B))
    return peer


def hears(
    members: Membership, anti_entropy: AntiEntropy, peer: Peer, at: float, **spoiled: int
) -> list[Send]:
    """Deliver a heartbeat of a peer whose view is a's own, except for the spoiled digests."""
    heartbeat = Heartbeat(
        peer.node.hash,
        1,
        1,
        1,
        members.digests.set ^ spoiled.get("set", 0),
        members.digests.vector ^ spoiled.get("vector", 0),
        0,
    )
    effects = anti_entropy.on_heartbeat(peer, heartbeat, at)
    sent = [it for it in effects if isinstance(it, Send)]
    assert sent == effects
    return sent


def test_equal_views_need_no_words(members: Membership, anti_entropy: AntiEntropy, b: Peer) -> None:
    """However often they are compared."""
    assert [hears(members, anti_entropy, b, at) for at in range(10)] == [[]] * 10


@pytest.mark.parametrize("differs", [{"set": 1}, {"vector": 1}], ids=["set", "vector"])
def test_views_that_differ_for_long_enough(
    members: Membership, anti_entropy: AntiEntropy, b: Peer, differs: dict[str, int]
) -> None:
    """Three heartbeats (a vector has to stand still first): then all that we know is sent."""
    first = 1 if "vector" in differs else 0
    for number in range(DUE_AFTER - 1 + first):
        assert hears(members, anti_entropy, b, 10.0 + number, **differs) == []

    assert hears(members, anti_entropy, b, 20.0, **differs) == [
        Send(("b:1",), Digest(1, ((A, 0), (B, 1))))
    ]
    assert members.counters == {"digest-asked": 1}


def test_an_equal_view_in_between_resets_the_count(
    members: Membership, anti_entropy: AntiEntropy, b: Peer
) -> None:
    """A difference of a moment is a change under way."""
    for _ in range(DUE_AFTER - 1):
        hears(members, anti_entropy, b, 10.0, set=1)
    hears(members, anti_entropy, b, 10.0)
    for _ in range(DUE_AFTER - 1):
        assert hears(members, anti_entropy, b, 10.0, set=1) == []


def test_vectors_that_move_are_no_difference(
    members: Membership, anti_entropy: AntiEntropy, b: Peer
) -> None:
    """Under load they always differ somewhere."""
    for number in range(1, 20):
        assert hears(members, anti_entropy, b, 10.0 + number, vector=number) == []


def test_the_odd_one_out_asks_first(
    members: Membership, anti_entropy: AntiEntropy, b: Peer
) -> None:
    """Most peers agree with us: b should ask, and we ask only if b does not."""
    for peer in [meet(members, replica) for replica in (C, D)]:
        hears(members, anti_entropy, peer, 10.0)
    patience = DUE_AFTER + MAJORITY_PATIENCE
    for number in range(patience - 1):
        assert hears(members, anti_entropy, b, 11.0 + number, set=1) == []

    assert hears(members, anti_entropy, b, 20.0, set=1) != []


def test_we_count_ourselves(members: Membership, anti_entropy: AntiEntropy, b: Peer) -> None:
    """One peer agrees with us, so we are two against b. A node that is down has no vote."""
    hears(members, anti_entropy, meet(members, C), 10.0)
    for number in range(DUE_AFTER):
        assert hears(members, anti_entropy, b, 11.0 + number, set=1) == []

    d = meet(members, D)
    members.hide(d, NodeState.DOWN, members.cause("node-down"), "", 14.0)
    d.digests.their_digests = b.digests.their_digests
    assert hears(members, anti_entropy, b, 14.5, set=1) == []


def test_two_against_two_ask_at_once(
    members: Membership, anti_entropy: AntiEntropy, b: Peer
) -> None:
    """There is no odd one out."""
    hears(members, anti_entropy, meet(members, C), 10.0)
    d = meet(members, D)
    for number in range(DUE_AFTER - 1):
        for peer in (b, d):
            assert hears(members, anti_entropy, peer, 11.0 + number, set=1) == []

    assert hears(members, anti_entropy, b, 14.0, set=1) != []


def test_one_question_at_a_time(members: Membership, anti_entropy: AntiEntropy, b: Peer) -> None:
    """To whomever; an answer does not make the next one due sooner."""
    c = meet(members, C)
    for _ in range(DUE_AFTER):
        hears(members, anti_entropy, b, 10.0, set=1)
        assert hears(members, anti_entropy, c, 10.0, set=1) == []

    assert anti_entropy.take_pending(DigestReply(1, ()), B)
    assert hears(members, anti_entropy, c, 10.0 + PAUSE - 0.1, set=1) == []
    assert hears(members, anti_entropy, c, 10.0 + PAUSE, set=1) != []


def test_exchanges_back_off(members: Membership, anti_entropy: AntiEntropy, b: Peer) -> None:
    """The pause grows while nothing changes; a useful exchange or equal views reset it."""
    times = [quarter / 4 for quarter in range(4 * 120)]
    asked = [at for at in times if hears(members, anti_entropy, b, at, set=1)]
    waits = [later - sooner for sooner, later in pairwise(asked)]

    assert waits == [PAUSE, 4.0, 8.0, 16.0, BACK_OFF_MAX, BACK_OFF_MAX]

    anti_entropy.reset_backoff(b)

    assert b.digests.backoff_seconds == 0.0

    b.digests.backoff_seconds = 8.0
    hears(members, anti_entropy, b, 200.0)

    assert b.digests.backoff_seconds == 0.0


def test_a_node_that_is_down_is_left_out(
    members: Membership, anti_entropy: AntiEntropy, b: Peer
) -> None:
    """Neither the question nor the answer contains it."""
    c = meet(members, C)
    members.hide(c, NodeState.DOWN, members.cause("node-down"), "", 10.0)
    for _ in range(DUE_AFTER - 1):
        hears(members, anti_entropy, b, 10.0, set=1)
    (question,) = hears(members, anti_entropy, b, 10.0, set=1)

    assert isinstance(question.message, Digest)
    assert [replica for replica, _ in question.message.known] == [A, B]

    (answer,) = anti_entropy.on_digest(Digest(4, ()), C, 10.0)

    assert isinstance(answer, Answer)
    assert isinstance(answer.message, DigestReply)
    assert (answer.to, answer.message.number) == (C, 4)
    assert [told.replica for told in answer.message.members] == [B]


def test_an_answer_counts_once_and_only_from_the_asked_peer(
    members: Membership, anti_entropy: AntiEntropy, b: Peer
) -> None:
    """It is dated by the question."""
    for _ in range(DUE_AFTER):
        hears(members, anti_entropy, b, 10.0, set=1)
    reply = DigestReply(1, ())

    assert anti_entropy.take_pending(reply, C) is None
    assert anti_entropy.take_pending(DigestReply(2, ()), B) is None

    asked = anti_entropy.take_pending(reply, B)

    assert asked is not None
    assert asked.sent_at == 10.0
    assert anti_entropy.take_pending(reply, B) is None
    assert members.counters["digest-unasked"] == 3


def test_two_nodes_meet_through_a_third(cluster: Cluster) -> None:
    """b and c know a each, but not each other, because their Hellos were lost."""
    cluster.start("a")
    cluster.lose = lambda by, to, _message: {by, to} == {"b", "c"}
    cluster.start("b", "a")
    cluster.start("c", "a")
    for node, other in (("b", "c"), ("c", "b")):
        members = cluster.running[node]._members
        if other in members.peers:
            peer = members.peers[other]
            members.hide(peer, NodeState.DOWN, members.cause("node-down"), "", cluster.now)
            forget(members, peer)
            members.forgotten.clear()
    cluster.put("b", entry())
    cluster.lose = lambda _by, _to, _message: False
    cluster.said()
    cluster.wait(12)

    assert [node for node, _ in cluster.shown("c")] == ["b"]
    assert any("Digest " in line for line in cluster.said())
    cluster.wait(30)
    cluster.said()
    cluster.wait(30)
    assert cluster.said() == []


@pytest.mark.parametrize(("later", "counts"), [(PAUSE, True), (LATE_SECONDS, False)])
def test_an_answer_that_arrives_after_the_next_question(
    members: Membership, anti_entropy: AntiEntropy, b: Peer, later: float, counts: bool
) -> None:
    for _ in range(DUE_AFTER):
        hears(members, anti_entropy, b, 10.0, set=1)
    assert hears(members, anti_entropy, b, 10.0 + later, set=1)

    asked = anti_entropy.take_pending(DigestReply(1, ()), B)

    assert (asked and asked.sent_at) == (10.0 if counts else None)

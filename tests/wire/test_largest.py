"""The largest messages that the core makes: every peer reads them."""

from collections.abc import Callable, Iterable
from itertools import chain

import pytest

from discoagent.core import limits
from discoagent.core.anti_entropy import AntiEntropy
from discoagent.core.effects import Answer, Effect, Send
from discoagent.core.entry import Cause, Key, ReplicaId, latest_believed
from discoagent.core.handshake import Handshake
from discoagent.core.membership import Membership
from discoagent.core.messages import WIRE, Hello
from discoagent.core.replica import Replica
from discoagent.core.timing import Timing
from discoagent.wire.codec import decode, encode
from tests.core.cluster import Cluster, nothing_is_lost
from tests.core.vocabulary import REGISTERED, entry

pytestmark = pytest.mark.thorough

MANY = 3_000  # of the longest actors are three times as much as a message holds


def by_another(number: int) -> Cause:
    """Return a cause with an actor like no other, as large as there may be."""
    return Cause("exit", b"%0*d" % (limits.ACTOR_BYTES_MAX, number), number)


def all_are_read(effects: Iterable[Effect], sender: ReplicaId) -> int:
    """Demand that a peer reads each message that was sent; return how many there are."""
    sent = [it.message for it in effects if isinstance(it, Send | Answer)]
    for message in sent:
        assert decode(encode(message, sender)).message == message
    return len(sent)


def in_one_turn(cluster: Cluster, verb: Callable[[Replica, int], list[Effect]]) -> None:
    """Let a change many entries, then push."""
    a = cluster.running["a"]
    cluster.run("a", list(chain.from_iterable(verb(a, n) for n in range(MANY))))


@pytest.mark.parametrize("pulled", [False, True], ids=["pushed", "pulled"])
def test_removals_by_many_actors(*, pulled: bool) -> None:
    """None is lost for its size, whether it reaches a peer at once or the peer has to ask."""
    cluster = Cluster()
    cluster.start("a")
    cluster.start("b", "a")
    in_one_turn(cluster, lambda a, n: a.put(entry(str(n)), by_another(n), cluster.now))
    assert len(cluster.shown("b")) == MANY
    cluster.lose = lambda *_: pulled
    in_one_turn(cluster, lambda a, n: a.withdraw(entry(str(n)).key, by_another(n), cluster.now))
    cluster.lose = nothing_is_lost
    cluster.wait(3)

    assert cluster.shown("b") == []
    assert all_are_read(cluster.effects["a"], cluster.running["a"].id) > MANY // 200


def test_entries_that_ended_with_a_former_incarnation() -> None:
    """The record holds as many causes as fit, the rest is unknown."""
    cluster = Cluster()
    a = cluster.start("a", settled=False)
    cluster.start("b", "a")
    ended: dict[Key, Cause] = {entry(str(n)).key: by_another(n) for n in range(MANY)}
    cluster.run("a", a.settle(REGISTERED, cluster.now, ended))

    assert a.own.record is not None
    assert MANY // 50 < len(a.own.record.ended) < MANY
    assert all_are_read(cluster.effects["a"], a.id)


def test_of_the_largest_cluster() -> None:
    """Its members all have the longest names: a Welcome and a digest name each of them."""
    endpoint = "e" * limits.ENDPOINT_BYTES_MAX
    members = Membership(
        ReplicaId("a" * limits.NAME_BYTES_MAX, limits.NUMBER_MAX), "c", endpoint, Timing()
    )
    members.now_real = 1e10
    for number in range(limits.NODES_MAX):
        other = ReplicaId(f"{number:0{limits.NAME_BYTES_MAX}}", latest_believed(0))
        place = f"{number:0{limits.ENDPOINT_BYTES_MAX}}"
        peer, _ = members.learn(other, place, 0.0, 10.0, direct=False)
        if peer is not None:
            peer.liveness.beat = peer.node.chain.clock = limits.NUMBER_MAX
    handshake, exchange = Handshake(members), AntiEntropy(members)
    peer = next(iter(members.peers.values()))
    hello = Hello(limits.NUMBER_MAX, "c", peer.endpoint, WIRE, (), 1)

    assert members.counters == {"too-many-nodes": 1}
    assert all_are_read(handshake.on_hello(hello, peer.replica, 10.5)[1], members.id)
    assert all_are_read(exchange._send_digest(peer, 10.5), members.id)


@pytest.mark.parametrize(
    "greeting",
    [
        Hello(1, "x" * limits.NAME_BYTES_MAX, "x" * limits.ENDPOINT_BYTES_MAX, WIRE),
        Hello(1, "c" * limits.NAME_BYTES_MAX, "x" * limits.ENDPOINT_BYTES_MAX, (2**53, 2**53)),
        Hello(1, "c" * limits.NAME_BYTES_MAX, "x" * limits.ENDPOINT_BYTES_MAX, WIRE),
    ],
    ids=["cluster", "wire", "name"],
)
def test_refusals_with_the_longest_names(greeting: Hello) -> None:
    """The refused agent can read the reason."""
    own = ReplicaId("a" * limits.NAME_BYTES_MAX, 1)
    cluster, endpoint = "c" * limits.NAME_BYTES_MAX, "e" * limits.ENDPOINT_BYTES_MAX
    handshake = Handshake(Membership(own, cluster, endpoint, Timing()))

    assert all_are_read(handshake.on_hello(greeting, own._replace(incarnation=2), 10.5)[1], own)

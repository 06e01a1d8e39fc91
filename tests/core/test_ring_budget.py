"""The rings of all peers share one bound, and what each of them keeps within it."""

import pytest

from discoagent.core import limits, ring
from discoagent.core.chain import Chain
from discoagent.core.entry import Entry, ReplicaId
from discoagent.core.index import steps_after
from discoagent.core.membership import Membership
from discoagent.core.messages import Delta, Removal
from discoagent.core.peer import Peer
from discoagent.core.timing import Timing
from tests.core.vocabulary import (
    DEREGISTERED,
    REGISTERED,
    A,
    calls_of,
    entry,
    forget,
    join,
    meet,
    member,
    register,
    snapshot,
)

pytestmark = pytest.mark.thorough

STEPS = 1_000
JOB = entry("job", bytes(300))


@pytest.fixture(autouse=True)
def _small_budget(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ring, "PEER_RINGS_STEPS_MAX", STEPS)


def among(number: int) -> tuple[Membership, list[Peer]]:
    members = Membership(A, "home", "a:1", Timing())
    peers = [meet(members, ReplicaId(f"n{it}", 1)) for it in range(number)]
    for peer in peers:
        join(members, peer, snapshot(peer.replica))
    return members, peers


def change(peer: Peer, times: int, what: Entry = JOB) -> None:
    """Let a peer add and remove an entry in turn, each time with a delta of its own."""
    chain = peer.node.chain
    for clock in range(chain.clock + 1, chain.clock + 1 + times):
        dot = chain.dot_of(what.key)
        added = {} if dot else {clock: (what, REGISTERED)}
        removed = {dot: Removal(DEREGISTERED, clock)} if dot else {}
        chain.join(Delta(peer.replica, clock - 1, clock, added, removed))


def reach(chain: Chain) -> int:
    """Return the number of last steps from which a watch can resume."""
    return next(
        it for it in range(chain.clock + 1) if not chain.segments_after(chain.clock - it - 1)
    )


def test_quiet_peers_make_room_for_busy_ones() -> None:
    """The oldest steps go first, except for the last four of each peer."""
    members, peers = among(10)
    for peer in peers:
        change(peer, 400)

    assert [reach(it.node.chain) for it in peers] == [4] * 7 + [170, 401, 401]

    change(peers[0], 2 * STEPS)

    assert [reach(it.node.chain) for it in peers] == [STEPS - 9 * 4] + [4] * 9
    members.check()


def test_the_own_ring_neither_counts_nor_shrinks() -> None:
    members, (peer,) = among(1)
    register(members, *(entry(body=b"%d" % it) for it in range(2 * STEPS)))
    change(peer, 2 * STEPS)

    assert members.own.delta_since(0) is not None
    assert reach(peer.node.chain) == STEPS


def test_removed_entries_count_with_their_size(monkeypatch: pytest.MonkeyPatch) -> None:
    """A removal is small on the wire, but its segment keeps the whole entry in memory."""
    monkeypatch.setattr(ring, "PEER_RINGS_BYTES_MAX", 70_000)
    members, peers = among(10)
    for peer in peers * 2:
        change(peer, 1, entry(body=bytes(10_000)))

    assert [bool(steps_after(it.node, 2)) for it in peers] == [False] * 5 + [True] * 5
    members.check()


def test_a_large_last_segment_is_not_spared() -> None:
    members, (quiet, busy) = among(2)
    join(members, quiet, snapshot(quiet.replica, *(entry(str(it)) for it in range(100))))
    change(busy, STEPS)

    assert (reach(quiet.node.chain), reach(busy.node.chain)) == (0, STEPS)


def test_a_scan_counts_what_it_stores() -> None:
    """An old peer with a high clock does not displace the steps of the others."""
    _, (busy, old) = among(2)
    change(busy, 100)
    old.node.chain.install(1_000_000, {1: member()})

    assert reach(busy.node.chain) == 101


def test_restarted_and_forgotten_peers_free_their_part() -> None:
    members, (stays, restarts, goes) = among(3)
    for peer in (stays, restarts, goes):
        change(peer, 300)
    meet(members, ReplicaId(restarts.replica.node, 2))
    forget(members, goes)
    change(stays, 600)

    assert reach(stays.node.chain) == 901

    change(restarts, STEPS)

    assert reach(stays.node.chain) == 4
    members.check()


def test_the_last_removal_outlives_its_segment() -> None:
    """After a restart, the peer learns from this clock whether its store has missed a change."""
    members, (quiet, busy) = among(2)
    change(quiet, 2)
    for clock in range(4, 10):
        join(
            members,
            quiet,
            Delta(quiet.replica, clock - 1, clock, {clock: (member(), REGISTERED)}, {}),
        )
    change(busy, STEPS)
    assert steps_after(quiet.node, 2) is None

    assert meet(members, ReplicaId(quiet.replica.node, 2)).former_position == (1, 3)


def test_a_change_costs_the_same_among_many_peers() -> None:
    def calls(number: int) -> int:
        _, peers = among(number)
        for peer in peers * 2:
            change(peer, STEPS // number)
        return calls_of(lambda: change(peers[0], 100))

    assert calls(100) <= 1.1 * calls(2)


def test_three_nodes_keep_their_whole_rings(monkeypatch: pytest.MonkeyPatch) -> None:
    """With the real limits, and entries of 1 KiB."""
    monkeypatch.undo()
    _, peers = among(2)
    for peer in peers:
        change(peer, limits.RING_STEPS_MIN + 100, entry(body=bytes(1_024)))

    for peer in peers:
        assert len(steps_after(peer.node, 101) or ()) == limits.RING_STEPS_MIN

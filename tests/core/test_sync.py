"""Pull sync: the choice of a server, the wanted clocks, and the effects of an answer."""

import pickle

import pytest

from discoagent.core import sync as sync_module
from discoagent.core.effects import NodeState
from discoagent.core.entry import ReplicaId
from discoagent.core.limits import CHUNKS_PER_REQUEST
from discoagent.core.membership import Membership
from discoagent.core.messages import (
    Absent,
    Delta,
    Want,
)
from discoagent.core.peer import Peer
from discoagent.core.sync import (
    ARRIVING_TIMEOUT,
    CHUNK_SECONDS_MAX,
    REQUEST_TIMEOUT,
    STRUCK_OUT_PAUSE,
    Sync,
)
from tests.core.vocabulary import (
    REGISTERED,
    B,
    C,
    D,
    added,
    ask,
    chunk,
    entry,
    join,
    meet,
    snapshot,
)

E1, E2, E3 = (entry(str(n)) for n in (1, 2, 3))
INFINITE = float("inf")


@pytest.fixture
def sync(members: Membership) -> Sync:
    """Return the sync of a."""
    return Sync(members)


class TestAsking:
    """Questions: their receiver, clocks and times."""

    def test_the_owner_is_asked_while_it_is_alive(self, members: Membership, sync: Sync) -> None:
        """Even if another node reported the new clock first: the owner's chain is the newest."""
        meet(members, C)
        sync.note_missing(meet(members, B), 5, "c", 10.0)

        assert sync.pump(10.0) == [ask(B, 1, Want(B, 0))]
        assert sync.pump(10.0) == []  # one in flight a chain

    def test_else_a_holder(self, members: Membership, sync: Sync) -> None:
        """Peers that reported a higher clock, in the order of their reports."""
        meet(members, C)
        sync.note_missing(meet(members, B, heard=False), 5, "c", 10.0)

        assert sync.pump(10.0) == [ask(C, 1, Want(B, 0))]

    def test_chains_are_asked_for_together(
        self, members: Membership, sync: Sync, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """All that one server has, in requests of bounded size."""
        monkeypatch.setattr(sync_module, "CHAINS_PER_REQUEST", 2)
        meet(members, B)
        for replica in (B, C, D):
            sync.note_missing(meet(members, replica, heard=replica is B), 5, "b", 10.0)

        assert sync.pump(10.0) == [ask(B, 1, Want(B, 0), Want(C, 0)), ask(B, 2, Want(D, 0))]

    def test_patience(self, members: Membership, sync: Sync) -> None:
        """A heartbeat's clock may be ahead of its delta; a gap is none of that."""
        peer = meet(members, B)
        sync.note_missing(peer, 5, "b", 10.0, patience=0.5)

        assert sync.due() == 10.5
        assert sync.tick(10.4) == []

        sync.note_missing(peer, 6, "b", 10.4)

        assert sync.tick(10.4) == [ask(B, 1, Want(B, 0))]
        assert sync.due() == 10.4 + REQUEST_TIMEOUT

    def test_nothing_known_and_nothing_of_a_node_that_is_down(
        self, members: Membership, sync: Sync
    ) -> None:
        """Not what we have, not of a node that is down: what it had, its host's end took."""
        peer = meet(members, B)
        sync.note_missing(peer, 0, "b", 10.0)
        members.hide(peer, NodeState.DOWN, members.cause("node-down"), "", 10.0)
        sync.note_missing(peer, 5, "c", 10.0)

        assert not sync.lacking
        assert sync.due() == INFINITE

    def test_steps_that_arrived_otherwise_are_not_asked_for(
        self, members: Membership, sync: Sync
    ) -> None:
        """A delta that overtook the heartbeat's patience ends the lack."""
        peer = meet(members, B)
        sync.note_missing(peer, 1, "b", 10.0, patience=0.5)
        join(members, peer, snapshot(B))

        assert sync.tick(10.5) == []
        assert not sync.lacking

    def test_missing_steps_of_a_former_incarnation_do_not_matter(
        self, members: Membership, sync: Sync
    ) -> None:
        """A new incarnation has another chain."""
        peer = meet(members, B)
        sync.note_missing(peer, 5, "b", 10.0, patience=0.5)
        newer = ReplicaId("b", 2)
        meet(members, newer)
        sync.note_missing(peer, 2, "b", 10.0)

        assert sync.tick(10.5) == [ask(B, 1, Want(newer, 0))]

    def test_silence_strikes_a_server_off(self, members: Membership, sync: Sync) -> None:
        """The next holder is asked. After the last one all are tried again, after a pause."""
        for holder in (C, D):
            meet(members, holder)
        peer = meet(members, B, heard=False)
        for node in ("c", "d", "gone"):
            sync.note_missing(peer, 5, node, 10.0)
        want = Want(B, 0)

        assert sync.pump(10.0) == [ask(C, 1, want)]
        assert sync.tick(10.0 + REQUEST_TIMEOUT) == [ask(D, 2, want)]
        assert sync.tick(13.0) == []
        assert sync.due() == 13.0 + STRUCK_OUT_PAUSE
        assert sync.tick(14.0) == [ask(C, 3, want)]


class TestBeingAnswered:
    """Effects of an answer."""

    @pytest.fixture
    def peer(self, members: Membership, sync: Sync) -> Peer:
        """Return b, alive, which was asked for its chain; c and d are present too."""
        for other in (C, D):
            meet(members, other)
        peer = meet(members, B)
        sync.note_missing(peer, 3, "b", 10.0)
        sync.note_missing(peer, 3, "c", 10.0)
        sync.pump(10.0)
        return peer

    def test_a_delta_is_joined_and_shown(self, peer: Peer, sync: Sync) -> None:
        """And the lack is over."""
        effects = sync.chunk(chunk(1, snapshot(B, E1, E2)), B, 10.1)

        assert effects == [
            added("b", E1, clock=2),
            added("b", E2, clock=3),
        ]
        assert peer.node.chain.clock == 3
        assert not sync.lacking

    def test_an_answer_after_the_timeout(self, peer: Peer, sync: Sync) -> None:
        """It is used: on a busy host the next answers would be late as well."""
        assert sync.tick(10.0 + REQUEST_TIMEOUT) == [ask(C, 2, Want(B, 0))]
        assert sync.chunk(chunk(1, snapshot(B, E1, E2)), B, 12.0) != []
        assert peer.node.chain.clock == 3
        assert not sync.lacking
        assert sync.chunk(chunk(2, snapshot(B, E1, E2)), C, 12.1) == []

    def test_an_answer_after_an_hour(self, peer: Peer, sync: Sync) -> None:
        """It is used, too, although nothing is kept of each request in between."""
        sizes = []
        for second in range(11, 3_600):
            sync.tick(second)
            sizes.append(len(pickle.dumps(sync)))

        assert max(sizes) <= max(sizes[:20]) + 8  # the numbers grow
        assert sync.chunk(chunk(1, snapshot(B, E1, E2)), B, 3_600) != []
        assert peer.node.chain.clock == 3

    def test_a_late_answer_ends_the_pause(self, peer: Peer, sync: Sync) -> None:
        """The rest is requested at once."""
        sync.tick(11.5)
        assert sync.tick(13.0) == []

        assert sync.chunk(chunk(1, snapshot(B)), B, 13.1) == [ask(B, 3, Want(B, 1))]

    def test_a_late_answer_of_one_that_was_not_asked(
        self, members: Membership, peer: Peer, sync: Sync
    ) -> None:
        """The number of an old request does not let any peer write any chain."""
        sync.tick(11.5)

        assert sync.chunk(chunk(1, snapshot(B, E1, E2)), D, 12.0) == []
        assert members.counters == {"chunk-unasked": 1}
        assert peer.node.chain.clock == 0

    def test_an_answer_that_is_arriving_gets_time(self, peer: Peer, sync: Sync) -> None:
        """Only its own server's does, and a chunk does not shorten that time."""
        sync.arriving("b", 11.0)
        sync.arriving("c", 11.2)
        sync.chunk(chunk(1, last=False), B, 11.3)

        assert sync.servers() == {"b"}
        assert sync.due() == 11.0 + ARRIVING_TIMEOUT

    @pytest.mark.parametrize("chunks", [False, True], ids=["bytes", "empty chunks"])
    def test_a_trickle_does_not_hold_a_request_for_ever(
        self, peer: Peer, sync: Sync, *, chunks: bool
    ) -> None:
        """Then the next holder is asked."""
        end = 10 + CHUNK_SECONDS_MAX * (CHUNKS_PER_REQUEST if chunks else 1)
        for second in range(11, int(end)):
            sync.arriving("b", second)
            if chunks:
                sync.chunk(chunk(1, last=False), B, second)
            assert sync.tick(second) == []

        assert sync.tick(end) == [ask(C, 2, Want(B, 0))]

    def test_missing_steps_are_asked_for(self, peer: Peer, sync: Sync) -> None:
        """From where we stand now, and of the same server: it was of use."""
        sync.chunk(chunk(1, snapshot(B), last=False), B, 10.1)

        assert sync.chunk(chunk(1), B, 10.2) == [ask(B, 2, Want(B, 1))]
        assert peer.node.chain.clock == 1

    def test_each_chunk_gives_the_next_its_time(self, peer: Peer, sync: Sync) -> None:
        """A long transfer is not given up while it goes on."""
        sync.chunk(chunk(1, snapshot(B), last=False), B, 11.4)

        assert peer.state is NodeState.ALIVE
        assert sync.tick(12.0) == []
        assert sync.tick(13.0) == [ask(B, 2, Want(B, 1))]

    def test_an_owner_that_has_no_more(self, peer: Peer, sync: Sync) -> None:
        """A peer that reported more had another history of that incarnation."""
        assert sync.chunk(chunk(1, Absent(B)), B, 10.1) == []
        assert sync.tick(10.1 + STRUCK_OUT_PAUSE) == []
        assert not sync.lacks("b")
        assert peer.node.chain.clock == 0

    def test_a_holder_that_cannot_is_followed_by_the_next(
        self, members: Membership, sync: Sync
    ) -> None:
        """Without a pause, for it is not the owner."""
        meet(members, C)
        meet(members, D)
        peer = meet(members, B, heard=False)
        sync.note_missing(peer, 3, "c", 10.0)
        sync.note_missing(peer, 3, "d", 10.0)
        sync.pump(10.0)

        assert sync.chunk(chunk(1, Absent(B)), C, 10.1) == [ask(D, 2, Want(B, 0))]

    @pytest.fixture
    def stopped(self, members, sync):
        """A restarting b, which c and d have reported. The first request has gone to c."""
        meet(members, C)
        meet(members, D)
        peer = meet(members, B, heard=False)
        members.set_state(peer, NodeState.RESTARTING, "", 10.0)
        sync.note_missing(peer, 3, "c", 10.0)
        sync.note_missing(peer, 3, "d", 10.0)
        assert sync.pump(10.0) == [ask(C, 1, Want(B, 0))]
        return peer

    def test_a_stopped_peer_that_no_holder_serves_is_given_up(self, sync, stopped):
        assert sync.chunk(chunk(1, Absent(B)), C, 10.1) == [ask(D, 2, Want(B, 0))]
        assert sync.chunk(chunk(2, Absent(B)), D, 10.2) == []
        assert not sync.lacks("b")

        sync.note_missing(stopped, 3, "c", 10.3)
        assert sync.pump(10.3) == [ask(C, 3, Want(B, 0))]

    @pytest.mark.usefixtures("stopped")
    def test_a_holder_that_timed_out_may_still_serve_a_stopped_peer(self, sync):
        assert sync.tick(10.0 + REQUEST_TIMEOUT) == [ask(D, 2, Want(B, 0))]
        assert sync.chunk(chunk(2, Absent(B)), D, 12.0) == []

        assert sync.lacks("b")
        assert sync.tick(12.0 + STRUCK_OUT_PAUSE) == [ask(C, 3, Want(B, 0))]

    @pytest.mark.usefixtures("stopped")
    def test_a_stopped_peer_is_given_up_when_its_last_holder_goes_down(self, members, sync):
        assert sync.chunk(chunk(1, Absent(B)), C, 10.1) == [ask(D, 2, Want(B, 0))]
        members.hide(members.peers["d"], NodeState.DOWN, members.cause("node-down"), "", 11.0)

        assert sync.tick(12.0) == []
        assert not sync.lacks("b")

    def test_a_chain_that_did_not_fit_is_asked_for_again(
        self, members: Membership, sync: Sync
    ) -> None:
        """A server whose chunks were full is not one that cannot serve."""
        meet(members, B)
        for replica in (C, D):
            sync.note_missing(meet(members, replica, heard=False), 1, "b", 10.0)
        sync.pump(10.0)

        assert sync.chunk(chunk(1, snapshot(C)), B, 10.1) == [ask(B, 2, Want(D, 0))]

    def test_a_server_that_sends_nothing_of_use_is_no_server(
        self, members: Membership, sync: Sync
    ) -> None:
        """It is not asked in circles."""
        meet(members, B)
        meet(members, C)
        peer = meet(members, D, heard=False)
        for holder in ("b", "c"):
            sync.note_missing(peer, 3, holder, 10.0)
        sync.pump(10.0)

        assert sync.chunk(chunk(1), B, 10.1) == [ask(C, 2, Want(D, 0))]

    @pytest.mark.parametrize(
        ("number", "by"), [(1, C), (7, B)], ids=["another answers", "another number"]
    )
    def test_an_unexpected_answer_is_counted(
        self, members: Membership, peer: Peer, sync: Sync, number: int, by: ReplicaId
    ) -> None:
        """And changes nothing."""
        assert sync.chunk(chunk(number, snapshot(B)), by, 10.1) == []
        assert members.counters == {"chunk-unasked": 1}
        assert peer.node.chain.clock == 0

    @pytest.mark.parametrize("of", [ReplicaId("b", 2), C, ReplicaId("x", 1)])
    def test_parts_of_other_chains_are_ignored(self, peer: Peer, sync: Sync, of: ReplicaId) -> None:
        """Another incarnation, a chain that was not asked for, an unknown one."""
        sync.chunk(chunk(1, snapshot(of), last=False), B, 10.1)

        assert peer.node.chain.clock == 0
        assert sync.lacking

    def test_an_answer_that_comes_too_late(
        self, members: Membership, peer: Peer, sync: Sync
    ) -> None:
        """Steps that arrived meanwhile are neither asked for again nor applied twice."""
        join(members, peer, snapshot(B, E1, E2))
        sync.pump(10.1)

        assert not sync.lacking
        assert sync.chunk(chunk(1, snapshot(B, E1, E2)), B, 10.2) == []

    def test_a_question_for_a_former_incarnation(
        self, members: Membership, peer: Peer, sync: Sync
    ) -> None:
        """Its timeout does not end the question for the new incarnation."""
        newer = ReplicaId("b", 2)
        meet(members, newer)
        sync.note_missing(peer, 2, "b", 10.1)

        assert sync.pump(10.1) == [ask(B, 2, Want(newer, 0))]
        assert sync.tick(10.0 + REQUEST_TIMEOUT) == []

    def test_a_delta_beyond_a_gap_waits(self, peer: Peer, sync: Sync) -> None:
        """A server that stood elsewhere than it was asked from has not helped."""
        later = Delta(B, 2, 3, {3: (E2, REGISTERED)}, {})

        assert sync.chunk(chunk(1, later), B, 10.1) == []
        assert peer.node.chain.gap == 3
        assert sync.tick(10.1 + STRUCK_OUT_PAUSE) == [ask(B, 2, Want(B, 0))]

"""Pull sync: scans and what an unfinished one survives; what is served, and how much at once."""

import pytest

from discoagent.core import chain as chain_module
from discoagent.core import ring as ring_module
from discoagent.core import sync as sync_module
from discoagent.core.effects import Answer, Effect, NodeState
from discoagent.core.entry import ReplicaId
from discoagent.core.membership import Membership
from discoagent.core.messages import (
    Absent,
    Delta,
    DeltaMessage,
    Message,
    Page,
    Part,
    SyncChunk,
    SyncRequest,
    Want,
)
from discoagent.core.peer import Peer
from discoagent.core.sync import SnapshotAssembly, Sync
from tests.core.cluster import Cluster, nothing_is_lost
from tests.core.vocabulary import (
    EXITED,
    REGISTERED,
    A,
    B,
    C,
    D,
    ask,
    chain_of,
    chunk,
    entry,
    join,
    meet,
    member,
    register,
    snapshot,
    state,
)

E1, E2, E3 = (entry(str(n)) for n in (1, 2, 3))


@pytest.fixture
def sync(members: Membership) -> Sync:
    """Return the sync of a."""
    return Sync(members)


class TestScans:
    """Pages, which are aside until the last one came."""

    PAGES = (
        Page(B, 0, 4, {1: member(), 2: E1}),
        Page(B, 2, 6, {5: E2, 6: E3}, ((1, 1), (5, 2))),
    )

    @pytest.fixture
    def peer(self, members: Membership, sync: Sync) -> Peer:
        """Return b, known from c's report, after its chain was asked for."""
        meet(members, C)
        meet(members, D)
        peer = meet(members, B, heard=False)
        for holder in ("c", "d"):
            sync.note_missing(peer, 6, holder, 10.0)
        sync.pump(10.0)
        return peer

    def test_all_of_it_is_shown_at_once(self, peer: Peer, sync: Sync) -> None:
        """Entries that the last page does not name are removed; new entries have no causes."""
        first, last = self.PAGES

        assert sync.chunk(chunk(1, first, last=False), C, 10.1) == []
        assert peer.node.chain.clock == 0

        effects = sync.chunk(chunk(1, last), C, 10.2)

        assert [it.event.entry for it in effects if hasattr(it, "event")] == [E2, E3]
        assert dict(peer.node.chain.live()) == {1: member(), 5: E2, 6: E3}

    def test_another_server_goes_on_where_one_stopped(self, peer: Peer, sync: Sync) -> None:
        """The question contains the assembly's last dot, and the clock at which it was read."""
        first, last = self.PAGES
        sync.chunk(chunk(1, first, last=False), C, 10.1)

        assert sync.tick(11.6) == [ask(C, 2, Want(B, 0, 2, 4))]  # it was of use
        assert sync.tick(13.1) == [ask(D, 3, Want(B, 0, 2, 4))]

        sync.chunk(chunk(3, last), D, 13.2)

        assert peer.node.chain.clock == 6

    def test_a_late_first_page_does_not_reset_a_scan(self, peer: Peer, sync: Sync) -> None:
        """Nor does it begin another one, once its clock is reached."""
        first, last = self.PAGES
        sync.note_missing(peer, 9, "c", 10.0)
        sync.tick(11.5)
        sync.chunk(chunk(2, first, Page(B, 2, 6, {5: E2}), last=False), D, 11.6)
        sync.chunk(chunk(1, first, last=False), C, 11.7)
        sync.chunk(chunk(2, Page(B, 5, 6, {6: E3}, last.live), last=False), D, 11.8)
        assert peer.node.chain.clock == 6

        sync.chunk(chunk(1, first), C, 11.9)

        assert sync.chunk(chunk(2), D, 12.0) == [ask(D, 3, Want(B, 6))]

    def test_a_page_out_of_line_is_dropped(
        self, members: Membership, peer: Peer, sync: Sync
    ) -> None:
        """One that does not continue, or was read before what we have."""
        first, last = self.PAGES
        sync.chunk(chunk(1, last, last=False), C, 10.1)
        sync.chunk(chunk(1, first, last=False), C, 10.2)
        older = Page(B, 2, 3, {3: E2}, ((1, 3),))
        sync.chunk(chunk(1, older, last=False), C, 10.3)
        empty = Page(B, 2, 4, {})
        sync.chunk(chunk(1, empty, last=False), C, 10.4)

        assert members.counters == {"page-out-of-line": 3}
        assert peer.node.chain.clock == 0

        sync.chunk(chunk(1, last), C, 10.5)

        assert peer.node.chain.clock == 6

    @pytest.mark.parametrize("live", [((1, 9),), ((7, 1),)], ids=["too many", "unknown"])
    def test_a_scan_that_lacks_live_entries_starts_again(
        self, members: Membership, peer: Peer, sync: Sync, live: tuple[tuple[int, int], ...]
    ) -> None:
        """Only a snapshot that matches the last page exactly is installed."""
        page = Page(B, 0, 7, {1: member(), 2: E1}, live)

        assert sync.chunk(chunk(1, page), C, 10.1) == [ask(C, 2, Want(B, 0))]
        assert members.counters == {"scan-broken": 1}
        assert peer.node.chain.clock == 0

    def test_live_deltas_never_touch_an_assembly(self, peer: Peer, sync: Sync) -> None:
        """They wait in the tail, and follow what is installed."""
        first, last = self.PAGES
        sync.chunk(chunk(1, first, last=False), C, 10.1)
        gone = chain_of((member(), REGISTERED)).delta_since(0)
        assert gone is not None
        peer.node.chain.join(Delta(B, 6, 7, {7: (E1, REGISTERED)}, {}))

        assert peer.node.chain.clock == 0

        sync.chunk(chunk(1, last), C, 10.2)

        assert dict(peer.node.chain.live()) == {1: member(), 5: E2, 6: E3, 7: E1}

    def test_a_handover_waits_for_a_scan(self, members: Membership, sync: Sync) -> None:
        """Held entries stay while pages of the new incarnation still arrive."""
        peer = meet(members, B)
        join(members, peer, snapshot(B, E1))
        newer = ReplicaId("b", 2)
        meet(members, newer)
        sync.note_missing(peer, 6, "b", 10.0)
        sync.pump(10.0)
        until = peer.node.held_until
        sync.chunk(chunk(1, Page(newer, 0, 4, {1: member()}), last=False), B, until - 1)

        assert peer.node.held_until == until - 1 + members.timing.down_after

    @pytest.mark.parametrize("is_page", [True, False])
    def test_a_complete_part_renews_the_limit_of_a_trickle(
        self, members: Membership, sync: Sync, is_page: bool
    ) -> None:
        peer = meet(members, B)
        join(members, peer, snapshot(B, E1))
        newer = ReplicaId("b", 2)
        meet(members, newer)
        sync.note_missing(peer, 6, "b", 10.0)
        sync.pump(10.0)
        record = member(settled=False)
        delta = Delta(newer, 0, 1, {1: (record, REGISTERED)}, {})
        part = Page(newer, 0, 4, {1: record}) if is_page else delta
        sync.chunk(chunk(1, part, last=False), B, 50.0)
        for now in range(51, 200):
            sync.arriving("b", now)

        assert peer.node.held_until == 50.0 + sync_module.CHUNK_SECONDS_MAX

    def test_an_assembly_takes_its_own_chain_s_pages_only(self) -> None:
        """A page of another incarnation is refused."""
        assert not SnapshotAssembly(C).accept(self.PAGES[0])


class TestServing:
    """Answers to SyncRequests."""

    @pytest.fixture(autouse=True)
    def own(self, members: Membership) -> None:
        """Let a have three entries; its own chain is at clock 4."""
        register(members, member(), E1, E2, E3)

    def served(self, effects: list[Effect]) -> list[tuple[Part, ...]]:
        """Return the parts of each chunk; the last one alone closes the request."""
        messages: list[Message] = [it.message for it in effects if isinstance(it, Answer)]
        chunks = [it for it in messages if isinstance(it, SyncChunk)]
        assert [it.last for it in chunks] == [False] * (len(chunks) - 1) + [True]
        return [it.parts for it in chunks]

    def serve(self, sync: Sync, *wants: Want, by: ReplicaId = B) -> list[tuple[Part, ...]]:
        """Serve a request."""
        return self.served(sync.serve(SyncRequest(1, wants), by))

    def test_a_net_delta_where_the_ring_reaches(self, sync: Sync) -> None:
        """Our own chain, from where the asker stands."""
        ((part,),) = self.serve(sync, Want(A, 2))

        assert isinstance(part, Delta)
        assert (part.since, part.until) == (0, 4)

    def test_a_scan_where_it_does_not(
        self, members: Membership, sync: Sync, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """Pages from the start, or from where the asker's assembly is."""
        monkeypatch.setattr(chain_module, "CHUNK_ENTRIES_MAX", 3)
        members.own.ring.clear()
        first = Page(A, 0, 4, {1: member(), 2: E1, 3: E2})
        last = Page(A, 3, 4, {4: E3}, ((1, 4),))

        assert self.serve(sync, Want(A, 0)) == [(first, last)]
        assert self.serve(sync, Want(A, 0, 3, 4)) == [(last,)]

    def test_chains_of_third_nodes_too(self, members: Membership, sync: Sync) -> None:
        """Unchanged, as they came."""
        peer = meet(members, C)
        join(members, peer, snapshot(C, E1))

        assert self.serve(sync, Want(C, 0)) == [(snapshot(C, E1),)]

    @pytest.mark.parametrize(
        "want",
        [
            Want(A, 4),
            Want(A, 0, 2, 5),
            Want(ReplicaId("a", 2), 0),
            Want(ReplicaId("x", 1), 0),
            Want(B, 0),
        ],
        ids=["no more", "read later than we are", "another life", "unknown", "its own"],
    )
    def test_a_missing_chain_is_answered_as_absent(
        self, members: Membership, sync: Sync, want: Want
    ) -> None:
        """The asker then turns to another peer at once. An asker's own chain is absent too."""
        join(members, meet(members, B), snapshot(B, E1))

        assert self.serve(sync, want) == [(Absent(want.replica),)]

    def test_not_what_is_down(self, members: Membership, sync: Sync) -> None:
        """We show nothing of it, so we vouch for nothing of it."""
        peer = meet(members, C)
        join(members, peer, snapshot(C, E1))
        members.hide(peer, NodeState.DOWN, members.cause("node-down"), "", 10.0)

        assert self.serve(sync, Want(C, 0)) == [(Absent(C),)]

    def test_chunks_are_bounded_in_weight_and_number(
        self, members: Membership, sync: Sync, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """The rest is asked for again: that is the flow control."""
        members.own.ring.clear()
        for module in (chain_module, sync_module):
            monkeypatch.setattr(module, "CHUNK_BYTES_MAX", 1)
        monkeypatch.setattr(sync_module, "CHUNKS_PER_REQUEST", 3)

        served = self.serve(sync, Want(A, 0))

        assert [
            [sorted(it.entries) for it in parts if isinstance(it, Page)] for parts in served
        ] == [
            [[1]],
            [[2]],
            [[3]],
        ]

    def test_chunks_are_bounded_in_parts(self, sync: Sync, monkeypatch: pytest.MonkeyPatch) -> None:
        """However light they are."""
        monkeypatch.setattr(sync_module, "CHAINS_PER_REQUEST", 2)
        wants = [Want(ReplicaId(f"n{n}", 1), 0) for n in range(5)]

        assert [len(parts) for parts in self.serve(sync, *wants)] == [2, 2, 1]

    def test_a_net_that_does_not_fit_is_followed_by_the_next(
        self, members: Membership, sync: Sync, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """Delta after delta, each from where the last one ended."""
        members.own.deltas_after(0)
        register(members, entry("1", b"v2"))
        monkeypatch.setattr(ring_module, "CHUNK_BYTES_MAX", 1)

        ((first, second),) = self.serve(sync, Want(A, 0))

        assert isinstance(first, Delta)
        assert isinstance(second, Delta)
        assert (first.until, second.since, second.until) == (4, 4, 5)


class TestSupersededChanges:
    """b is cut off while a changes 200 entries of 2 kB. The ring reaches back all the way."""

    def change(self, cluster: Cluster, version: int) -> None:
        body = b"%2000d" % version
        cluster.put("a", *(entry(f"{n:03}", body) for n in range(200)), word="updated")

    @pytest.fixture(autouse=True)
    def cut_off(self, cluster: Cluster) -> None:
        cluster.start("a")
        cluster.start("b", "a")
        self.change(cluster, 0)
        cluster.lose = lambda *_: True

    def catch_up(self, cluster: Cluster) -> tuple[int, list[str]]:
        """Return the bytes that b fetches, and the causes of its events."""
        parts: list[Part] = []

        def note(_by: str, _to: str, message: Message) -> bool:
            parts.extend(message.parts if isinstance(message, SyncChunk) else ())
            return False

        cluster.lose, before = note, len(cluster.events["b"])
        cluster.wait(3)
        assert cluster.shown("b") == cluster.shown("a")
        causes = [it.cause.word for it in cluster.events["b"][before:]]
        return sum(map(sync_module._weight, parts)), causes

    def test_a_long_gap_costs_one_copy_and_shows_no_old_version(self, cluster: Cluster) -> None:
        for version in range(1, 26):
            self.change(cluster, version)

        fetched, causes = self.catch_up(cluster)

        assert fetched < 1.1 * cluster.running["a"].own.size
        assert causes == ["unknown"] * 200

    def test_a_shorter_gap_keeps_its_causes(self, cluster: Cluster) -> None:
        for version in range(1, 4):
            self.change(cluster, version)

        assert set(self.catch_up(cluster)[1]) == {"updated"}

    def test_a_mass_exit_keeps_its_causes(
        self, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """Its removals weigh more than the rest of the chain and a chunk."""
        monkeypatch.setattr(sync_module, "CHUNK_BYTES_MAX", 1_000)
        a = cluster.running["a"]
        keys = (entry(f"{n:03}").key for n in range(200))
        cluster.run("a", [it for key in keys for it in a.withdraw(key, EXITED, cluster.now)])

        assert self.catch_up(cluster)[1] == [EXITED.word] * 200


def test_a_large_table_reaches_a_newcomer_through_a_holder(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Scan, many requests, no word from the owner; then the tail, and not an event too many."""
    a = cluster.start("a")
    cluster.start("b", "a")
    cluster.put("a", *(entry(f"{n:03}") for n in range(60)))
    cluster.running["b"]._members.peers["a"].node.chain.ring.clear()
    monkeypatch.setattr(chain_module, "CHUNK_ENTRIES_MAX", 4)
    monkeypatch.setattr(sync_module, "CHUNK_BYTES_MAX", 500)
    cluster.lose = lambda by, to, message: (
        (by, to) == ("a", "c") and not isinstance(message, DeltaMessage)
    )
    c = cluster.start("c", "b")
    cluster.put("a", entry("000", b"v2"))

    assert len(cluster.shown("c")) == 60
    assert c.ready
    assert state(c._members.peers["a"].node.chain) == state(a.own)
    cluster.lose = nothing_is_lost

"""Active evidence: silent peers are dialled, and other peers are asked about them."""

import itertools
from collections import Counter

import pytest

from discoagent.core import prober
from discoagent.core.dialler import (
    ACCEPTED_DIAL_INTERVAL,
    DIAL_TIMEOUT,
    DOWN_DIAL_INTERVAL,
    DOWN_DIALS_PER_SECOND,
)
from discoagent.core.effects import (
    Dial,
    DialOutcome,
    NodeState,
    Redial,
    Send,
)
from discoagent.core.entry import ReplicaId
from discoagent.core.failure_detector import FailureDetector
from discoagent.core.membership import Membership
from discoagent.core.messages import Heartbeat, Probe
from discoagent.core.peer import NEVER, Peer, PendingQuestion
from discoagent.core.prober import PROBE_TIMEOUT
from discoagent.core.timing import LONG_CONNECT_TIMEOUT, TICK
from tests.core.vocabulary import B, C, D, entry, forget, meet, refuses

E1 = entry("1")
OPEN, REFUSED, MUTE, SILENT = DialOutcome


def test_a_new_connection_carries_a_message_at_once(
    detector: FailureDetector, members: Membership
) -> None:
    """Without a message the peer could not see that this connection replaces the former one."""
    assert detector.prober.on_link_up("b:1", 10.0) == []
    peer = meet(members, B)
    assert detector.prober.on_link_up("b:1", 10.0) == []  # its Hello is on the way

    peer.handshake_done = True
    assert detector.prober.on_link_up("b:1", 10.0) == [Send(("b:1",), Probe(1, ()))]


class TestDials:
    """Plain connects beside the links."""

    def test_of_a_silent_peer(self, detector: FailureDetector, b: Peer) -> None:
        """Repeatedly, one dial at a time."""

        def dials(at: float) -> bool:
            return Dial("b:1") in detector.tick(at)

        assert [dials(at) for at in (11.0, 11.75, 12.0, 12.25)] == [False, True, False, False]

        detector.on_dial_outcome("b:1", SILENT, 12.4)

        assert [dials(at) for at in (12.5, 12.75)] == [True, False]
        assert not dials(13.75)  # nothing came of the last one yet

    def test_a_dial_without_an_outcome_times_out(self, detector: FailureDetector, b: Peer) -> None:
        """The next one goes."""
        dial = Dial("b:1", LONG_CONNECT_TIMEOUT)
        assert detector.dialler.on_link_down("b:1", 11.0) == [dial]
        assert detector.dialler.on_link_down("b:1", 11.0 + DIAL_TIMEOUT - 0.1) == []
        assert detector.dialler.on_link_down("b:1", 11.0 + DIAL_TIMEOUT) == [dial]

    def test_a_mute_one_is_spared(self, detector: FailureDetector, b: Peer) -> None:
        """Each dial takes a place in its accept queue."""
        refuses(detector, 11.6, MUTE)

        dial = Dial("b:1", LONG_CONNECT_TIMEOUT)
        assert dial not in detector.tick(11.6 + ACCEPTED_DIAL_INTERVAL - 0.1)
        assert dial in detector.tick(11.6 + ACCEPTED_DIAL_INTERVAL)

    def test_a_silent_peer_with_reported_beats_is_connected_again(
        self, detector: FailureDetector, b: Peer
    ) -> None:
        """The old connections may be deaf; where that is of no use, less and less often."""
        b.liveness.redial_exponent = 0  # they have worked
        b.liveness.redialled_at = NEVER

        def tick(at: float) -> bool:
            b.liveness.indirect_at = at
            return Redial("b:1") in detector.tick(at)

        assert [tick(at) for at in (12.5, 12.75, 13.0, 17.5, 17.75)] == [
            False,
            True,
            False,
            False,
            True,
        ]
        assert not any(tick(at) for at in (22.5, 25.0, 27.5))
        assert tick(27.75)

    def test_a_slow_link_is_not_deaf(self, detector: FailureDetector, b: Peer) -> None:
        """Reports of a beat always arrive first, so the beat itself is no news, but it shows that
        the link works.
        """

        def tick(number: int, at: float) -> bool:
            b.liveness.beat, b.liveness.indirect_at = number, at
            assert detector.on_heartbeat(b, Heartbeat(0, 1, number, 0, 0, 0, 0), at) is None
            return Redial("b:1") in detector.tick(at)

        assert not any(tick(number, 11.0 + number) for number in range(1, 20))
        assert b.liveness.direct_at == 30.0
        assert not any(tick(19, at) for at in (30.5, 32.0))
        assert tick(19, 32.75)

    def test_a_new_connection_gets_more_time(self, detector: FailureDetector, b: Peer) -> None:
        """To replace it would lose the Hello on it, and make two busy hosts busier."""

        def tick(at: float) -> bool:
            b.liveness.indirect_at = at
            return Redial("b:1") in detector.tick(at)

        assert not any(tick(at) for at in (12.75, 15.0, 19.75))
        assert tick(20.0)

    def test_one_that_answers_is_spared(self, detector: FailureDetector, b: Peer) -> None:
        """Its port is open."""
        b.liveness.answered_probe_at = 11.5

        assert Dial("b:1") not in detector.tick(13.0)
        assert Dial("b:1") in detector.tick(13.25)

    def test_many_silent_peers(self, members: Membership, detector: FailureDetector) -> None:
        """Each is dialled less often."""
        for number in range(64):
            meet(members, ReplicaId(f"n{number}", 1))

        def dials(seconds: float) -> int:
            found = 0
            for turn in range(round(seconds / TICK)):
                at = self.now + turn * TICK
                for effect in detector.tick(at):
                    if isinstance(effect, Dial):
                        found += 1
                        detector.on_dial_outcome(effect.endpoint, SILENT, at)
            self.now += seconds
            return found

        self.now = 11.75
        assert 64 <= dials(2.0) <= 2 * 64

    def test_of_an_unknown_endpoint(self, members: Membership, detector: FailureDetector) -> None:
        """Nor of a node that is down: it has no link."""
        assert detector.dialler.on_link_down("x:1", 10.0) == []
        assert detector.on_dial_outcome("x:1", REFUSED, 10.0) == (False, [])

        members.hide(meet(members, B), NodeState.DOWN, members.cause("node-down"), "", 10.0)

        assert detector.dialler.on_link_down("b:1", 10.0) == []

    @staticmethod
    def down(members: Membership, count: int) -> list[str]:
        """Let so many be down; return their endpoints."""
        peers = [meet(members, ReplicaId(f"n{number:02}", 1)) for number in range(count)]
        for peer in peers:
            members.hide(peer, NodeState.DOWN, members.cause("node-down"), "", 10.0)
        return [peer.endpoint for peer in peers]

    def test_a_node_that_is_down_is_dialled_forever(
        self, members: Membership, detector: FailureDetector
    ) -> None:
        """One that answers is greeted, one that refuses is not."""
        endpoints = self.down(members, 2)

        assert detector.tick(10.25) == [Dial(it, LONG_CONNECT_TIMEOUT) for it in endpoints]
        assert detector.on_dial_outcome("n00:1", OPEN, 10.6) == (True, [])
        assert detector.on_dial_outcome("n01:1", REFUSED, 10.6) == (False, [])
        assert members.peers["n01"].state is NodeState.DOWN

    @pytest.mark.parametrize("count", [1, 5, DOWN_DIALS_PER_SECOND])
    def test_the_lost_are_dialled_every_second(
        self, members: Membership, detector: FailureDetector, count: int
    ) -> None:
        """Even if their former dials have no outcome yet."""
        endpoints = self.down(members, count)
        dials: dict[str, list[float]] = {it: [10.0] for it in endpoints}
        for number in range(1, 200):
            at = 10.0 + 0.26 * number
            for dial in detector.tick(at):
                assert isinstance(dial, Dial)
                dials[dial.endpoint].append(at)

        pauses = [b - a for it in dials.values() for a, b in itertools.pairwise(it[1:])]
        assert min(pauses) >= DOWN_DIAL_INTERVAL
        assert max(pauses) <= 1.1

    def test_the_lost_share_the_dials_evenly(
        self, members: Membership, detector: FailureDetector
    ) -> None:
        """A heartbeat shortens every fourth tick, so some have to wait: not always the same."""
        endpoints = self.down(members, DOWN_DIALS_PER_SECOND)
        dials, at = Counter[str](), 10.0
        for gap in (0.25, 0.25, 0.25, 0.2) * 50:
            at += gap
            dials.update(dial.endpoint for dial in detector.tick(at))

        assert max(dials.values()) - min(dials[it] for it in endpoints) <= 1
        assert min(dials.values()) >= int(at - 10.0)

    def test_so_many_lost_are_dialled_in_turn(
        self, members: Membership, detector: FailureDetector
    ) -> None:
        """However often there is a tick."""
        endpoints = self.down(members, 5 * DOWN_DIALS_PER_SECOND)
        detector.tick(10.0)
        dials = [dial for number in range(1, 600) for dial in detector.tick(10.0 + number / 100)]

        assert len(dials) == pytest.approx(6 * DOWN_DIALS_PER_SECOND, abs=1)
        assert {dial.endpoint for dial in dials if isinstance(dial, Dial)} == set(endpoints)

    def test_a_mute_one_that_is_lost_is_spared(
        self, members: Membership, detector: FailureDetector
    ) -> None:
        """As long as it is mute."""
        (endpoint,) = self.down(members, 1)
        assert detector.tick(10.25) == [Dial(endpoint, LONG_CONNECT_TIMEOUT)]
        detector.on_dial_outcome(endpoint, MUTE, 11.0)

        assert detector.tick(11.5) == []
        assert detector.tick(12.25) == [Dial(endpoint, LONG_CONNECT_TIMEOUT)]
        detector.on_dial_outcome(endpoint, SILENT, 12.75)
        assert detector.tick(13.25) == [Dial(endpoint, LONG_CONNECT_TIMEOUT)]

    def test_an_answer_of_a_present_peer_is_nothing_new(
        self, detector: FailureDetector, b: Peer
    ) -> None:
        """Its heartbeats already show it."""
        detector.dialler.on_link_down("b:1", 10.0)

        assert detector.on_dial_outcome("b:1", OPEN, 10.1) == (False, [])
        assert b.port.pending_since == -float("inf")

    def test_not_of_a_node_whose_endpoint_another_node_has(
        self, members: Membership, detector: FailureDetector, b: Peer
    ) -> None:
        """A host that was renamed."""
        members.hide(b, NodeState.DOWN, members.cause("node-down"), "", 10.0)
        members.learn(C, "b:1", 0.0, 10.0, direct=True)

        assert detector.tick(10.25) == []


class TestProbes:
    """Probes ask present peers about silent ones."""

    def silent(self, members: Membership, *heard: ReplicaId) -> None:
        """Make b silent, and these peers alive."""
        members.learn(B, "b:1", 0.0, 10.0, direct=True)
        for replica in heard:
            members.learn(replica, f"{replica.node}:1", 0.0, 12.0, direct=True)

    def probes(self, detector: FailureDetector, at: float) -> list[Send]:
        """Return what is asked at a tick."""
        return [it for it in detector.tick(at) if isinstance(it, Send)]

    def test_without_a_silent_peer(self, members: Membership, detector: FailureDetector) -> None:
        """No peer is asked."""
        self.silent(members)

        assert self.probes(detector, 11.5) == []

    def test_each_half_a_second(self, members: Membership, detector: FailureDetector) -> None:
        """As long as it is silent; it is asked as well: its heartbeats alone may be lost."""
        self.silent(members, C)

        assert self.probes(detector, 12.0) == [
            Send(("c:1",), Probe(1, ("b",))),
            Send(("b:1",), Probe(2, ())),
        ]
        assert self.probes(detector, 12.25) == []
        assert self.probes(detector, 12.5) == [
            Send(("c:1",), Probe(3, ("b",))),
            Send(("b:1",), Probe(4, ())),
        ]

    def questions(self, detector: FailureDetector, at: float) -> list[tuple[str, tuple[str, ...]]]:
        """Return the asked nodes of a tick, each with the names it is asked about."""
        return [
            (it.endpoints[0].removesuffix(":1"), it.message.nodes)
            for it in self.probes(detector, at)
            if isinstance(it.message, Probe)
        ]

    def test_each_peer_in_its_turn(self, members: Membership, detector: FailureDetector) -> None:
        """Three are asked at a time, in an order that has nothing to do with names."""
        peers = [f"n{number}" for number in range(9)]
        self.silent(members, *(ReplicaId(name, 1) for name in peers))

        turns = [self.questions(detector, at) for at in (12.0, 12.5, 13.0)]

        asked = [name for turn in turns for name, about in turn if about]
        assert [len(turn) for turn in turns] == [4, 4, 4]
        assert sorted(asked) == peers
        assert asked != peers

    def test_the_last_reporter_first(self, members: Membership, detector: FailureDetector) -> None:
        """One or two that reported signs of a silent peer, by turns, and always another one."""
        self.silent(members, *(ReplicaId(f"n{number}", 1) for number in range(9)))
        d = meet(members, D)
        members.peers["b"].liveness.reported_by, d.liveness.reported_by = "n4", "n7"

        for at, reporters in ((12.0, ["n4", "n7"]), (12.5, ["n4"]), (13.0, ["n4", "n7"])):
            asked = [name for name, about in self.questions(detector, at) if about]
            assert asked[: len(reporters)] == reporters
            assert not {"n4", "n7"} & set(asked[len(reporters) :])
            assert len(asked) == 3

    def test_not_of_those_that_are_silent_themselves(
        self, members: Membership, detector: FailureDetector
    ) -> None:
        """Nor about more than a message holds."""
        self.silent(members)
        members.learn(D, "d:1", 0.0, 10.0, direct=True)

        assert [it.message for it in self.probes(detector, 12.0)] == [Probe(1, ()), Probe(2, ())]

    @pytest.mark.parametrize(("unheard", "times"), [(4, 3), (8, 2), (12, 1), (50, 1)])
    def test_more_names_than_a_probe_holds(
        self,
        members: Membership,
        detector: FailureDetector,
        monkeypatch: pytest.MonkeyPatch,
        unheard: int,
        times: int,
    ) -> None:
        """At each turn each silent peer is named at least once, and itself asked at each second."""
        monkeypatch.setattr(prober, "PROBED_MAX", 4)
        silent = {f"s{number:02}" for number in range(unheard)}
        for name in silent:
            meet(members, ReplicaId(name, 1))
        for number in range(9):
            members.learn(ReplicaId(f"n{number}", 1), f"n{number}:1", 0.0, 12.0, direct=True)

        turns = [self.questions(detector, at) for at in (12.0, 12.5)]

        for turn in turns:
            named = Counter(name for _, about in turn for name in about)
            assert named == dict.fromkeys(silent, times)
        assert {name for turn in turns for name, about in turn if not about} == silent

    def test_a_peer_that_has_stopped_is_not_asked(
        self, members: Membership, detector: FailureDetector
    ) -> None:
        """It sent a farewell, or its port refused after its last sign."""
        self.silent(members, C)
        b = members.peers["b"]
        refuses(detector, 11.5, REFUSED)
        assert [it.endpoints for it in self.probes(detector, 12.0)] == [("c:1",)]
        members.peers["c"].liveness.direct_at, b.port.refused_at = 12.0, NEVER
        assert [it.endpoints for it in self.probes(detector, 12.5)] == [("c:1",), ("b:1",)]
        detector.on_farewell(b, 12.6)
        assert [it.endpoints for it in self.probes(detector, 13.0)] == [("c:1",)]

    def test_a_peer_with_recent_reports_is_not_asked(
        self, members: Membership, detector: FailureDetector
    ) -> None:
        """Questions would only pile up on a link that is cut."""
        self.silent(members, C)
        members.peers["b"].liveness.indirect_at = 11.0

        assert self.questions(detector, 12.0) == [("c", ("b",))]
        assert self.questions(detector, 12.75) == [("c", ("b",)), ("b", ())]

    def test_an_answer_is_a_sign_of_the_answerer(
        self, members: Membership, detector: FailureDetector
    ) -> None:
        """As of the question; once."""
        self.silent(members, C)
        self.probes(detector, 13.0)
        c = members.peers["c"]

        assert detector.on_probe_reply(1, C) == PendingQuestion(1, 13.0, 0.0, "c", ("b",))
        assert (c.liveness.answered_probe_at, c.liveness.alive_at) == (13.0, 13.0)
        assert detector.on_probe_reply(1, C) is None
        assert members.counters == {"probe-unasked": 1}

    def test_of_one_that_is_alive_and_still_known(
        self, members: Membership, detector: FailureDetector
    ) -> None:
        """No answer to a question of before our pause; nor of one that is suspect, or forgotten."""
        self.silent(members, C)
        c = members.peers["c"]
        self.probes(detector, 13.0)
        detector.on_pause(13.1)
        answered = c.liveness.answered_probe_at

        assert detector.on_probe_reply(1, C) is not None
        assert c.liveness.answered_probe_at == answered

        self.silent(members)
        members.peers["b"].liveness.direct_at = 10.0
        probe = self.probes(detector, 13.5)[0]
        members.hide(c, NodeState.DOWN, members.cause("node-down"), "", 13.6)
        forget(members, c)

        assert isinstance(probe.message, Probe)
        assert detector.on_probe_reply(probe.message.number, C) is not None

    def test_by_another_than_was_asked(
        self, members: Membership, detector: FailureDetector
    ) -> None:
        """Is counted."""
        self.silent(members, C)
        self.probes(detector, 12.0)

        assert detector.on_probe_reply(1, B) is None
        assert members.counters == {"probe-unasked": 1}

    def test_a_question_times_out(self, members: Membership, detector: FailureDetector) -> None:
        """A later answer is ignored, so questions do not pile up."""
        self.silent(members, C)
        self.probes(detector, 12.0)
        members.learn(C, "c:1", 0.0, 17.5, direct=True)
        members.learn(D, "d:1", 0.0, 15.9, direct=True)

        assert self.probes(detector, 12.0 + PROBE_TIMEOUT + 0.5) != []
        assert detector.on_probe_reply(1, C) is None

    def test_an_answer_lists_present_nodes(
        self, members: Membership, detector: FailureDetector
    ) -> None:
        """Nodes that are down are left out."""
        self.silent(members, C)
        members.hide(members.peers["c"], NodeState.DOWN, members.cause("node-down"), "", 13.0)

        assert [it.replica for it in detector.prober.reports_on(("b", "c", "x"), 13.0)] == [B]

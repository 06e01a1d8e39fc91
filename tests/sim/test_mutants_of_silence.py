"""Deliberate bugs in the choice of witnesses, in the pauses of an agent, and in long handovers."""

from functools import partial
from typing import Any

import pytest

from discoagent.core import prober
from discoagent.core.digest import mix
from discoagent.core.effects import Effect
from discoagent.core.failure_detector import FailureDetector
from discoagent.core.node import Node
from discoagent.core.peer import NEVER, PRESENT, Liveness, Peer
from discoagent.core.prober import Prober
from tests.sim import test_restarts, test_silence
from tests.sim.mutation import Mutants

mutants = Mutants()
cut_off_from_a_rack = partial(test_silence.test_a_cut_shared_by_neighbours, 17)
cut_off_from_all_but_one = partial(test_silence.test_a_cut_shared_by_neighbours, 35)
pauses = partial(test_silence.test_an_agent_that_pauses_again_and_again, "power_off", 12)


def the_witness_is_cut_off() -> None:
    """Either of the two."""
    for witness in "bc":
        test_silence.test_the_witness_is_cut_off_as_well(witness)


def names_of_a_probe() -> int:
    """Return the limit that the running world has set."""
    limit = vars(prober)["PROBED_MAX"]
    assert isinstance(limit, int)
    return limit


# ---- witnesses


@mutants.caught_by(cut_off_from_a_rack)
def witnesses_go_by_name(patch: pytest.MonkeyPatch) -> None:
    """Witnesses are asked in the order of their names."""

    def in_turn(self: Prober, peers: list[Peer], number: int) -> list[Peer]:
        row = sorted(peers, key=lambda peer: peer.replica.node)
        start = 3 * self._rounds % max(len(row), 1)
        return (row[start:] + row[:start])[:number]

    patch.setattr(Prober, "_least_recently_probed", in_turn)
    patch.setattr(Liveness, "reported_by", property(lambda _: "", lambda *_: None))


@mutants.caught_by(cut_off_from_all_but_one)
def pairs_ask_each_other(patch: pytest.MonkeyPatch) -> None:
    """If one node asks another first, the other asks that node first, too."""

    def in_turn(self: Prober, peers: list[Peer], number: int) -> list[Peer]:
        mine = self._members.me.hash
        return sorted(peers, key=lambda it: (it.probed_at, it.node.hash ^ mine))[:number]

    patch.setattr(Prober, "_least_recently_probed", in_turn)


@mutants.caught_by(cut_off_from_all_but_one)
def all_ask_the_same(patch: pytest.MonkeyPatch) -> None:
    """All nodes ask the witnesses in the same order."""

    def in_turn(_: Prober, peers: list[Peer], number: int) -> list[Peer]:
        return sorted(peers, key=lambda it: (it.probed_at, mix(it.node.hash)))[:number]

    patch.setattr(Prober, "_least_recently_probed", in_turn)


@mutants.caught_by(test_silence.test_the_only_witness_is_found_once)
def reporters_are_forgotten(patch: pytest.MonkeyPatch) -> None:
    """The peer that last reported a sign has no precedence as a witness."""
    patch.setattr(Liveness, "reported_by", property(lambda _: "", lambda *_: None))


@mutants.caught_by(the_witness_is_cut_off)
def reporters_alone_are_asked(patch: pytest.MonkeyPatch) -> None:
    """Only the peer that last reported a sign is asked."""

    def witnesses(self: Prober, silent: list[Peer], *rest: Any) -> list[Peer]:
        chosen = original(self, silent, *rest)
        reporters = {peer.liveness.reported_by for peer in silent}
        return [peer for peer in chosen if peer.replica.node in reporters] or chosen

    original = Prober._choose_witnesses
    patch.setattr(Prober, "_choose_witnesses", witnesses)


@mutants.caught_by(test_silence.test_more_silent_nodes_than_a_probe_names)
def one_probe_is_enough(patch: pytest.MonkeyPatch) -> None:
    """Only as many silent nodes are asked about as one probe can name."""

    def probe(self: Prober, silent: list[Peer], now: float) -> list[Effect]:
        return original(self, silent[: names_of_a_probe()], now)

    original = Prober.probe_silent
    patch.setattr(Prober, "probe_silent", probe)


@mutants.caught_by(test_silence.test_more_silent_nodes_than_a_probe_names)
def half_a_probe_is_none(patch: pytest.MonkeyPatch) -> None:
    """Silent nodes that do not fill a probe are not asked about."""

    def probe(self: Prober, silent: list[Peer], now: float) -> list[Effect]:
        full = len(silent) // names_of_a_probe() * names_of_a_probe()
        return original(self, silent[:full] or silent, now)

    original = Prober.probe_silent
    patch.setattr(Prober, "probe_silent", probe)


@mutants.caught_by(test_silence.test_a_rack_behind_a_firewall)
def three_are_asked_themselves(patch: pytest.MonkeyPatch) -> None:
    """At most three silent nodes at a time are probed themselves."""
    patch.setattr(prober, "ROUNDS_PER_DIRECT_PROBE", 1_000)


@mutants.caught_by(test_silence.test_a_rack_behind_a_firewall)
def the_same_are_asked_again(patch: pytest.MonkeyPatch) -> None:
    """The time of the last probe is not recorded, so the same peers are asked again."""
    patch.setattr(Peer, "probed_at", property(lambda _: NEVER, lambda *_: None))


# ---- pauses


def restart(detector: FailureDetector, peers: list[Peer], now: float) -> None:
    """Restart the silence of these peers after a pause, and void what was asked before it."""
    detector._pause_ended_at = now
    for peer in detector._members.peers.values():
        peer.port.pending_since = NEVER
    for peer in peers:
        peer.liveness.direct_at = max(peer.liveness.direct_at, now)


@mutants.caught_by(pauses)
def each_pause_restarts_every_silence(patch: pytest.MonkeyPatch) -> None:
    """After each pause the silence of all peers restarts."""

    def paused(self: FailureDetector, now: float) -> None:
        present = [peer for peer in self._members.peers.values() if peer.state in PRESENT]
        restart(self, present, now)

    patch.setattr(FailureDetector, "on_pause", paused)


@mutants.caught_by(pauses)
def a_pause_is_a_sign(patch: pytest.MonkeyPatch) -> None:
    """A silence that was restarted by a pause counts as a sign at the next pause."""

    def paused(self: FailureDetector, now: float) -> None:
        before = self._pause_ended_at
        peers = [peer for peer in self._members.peers.values() if peer.state in PRESENT]
        restart(self, [peer for peer in peers if peer.liveness.direct_at >= before], now)

    patch.setattr(FailureDetector, "on_pause", paused)


@mutants.caught_by(test_silence.test_links_come_back_late_after_a_pause)
def a_pause_restarts_no_silence(patch: pytest.MonkeyPatch) -> None:
    """No silence restarts after a pause."""
    patch.setattr(FailureDetector, "on_pause", lambda self, now: restart(self, [], now))


@mutants.caught_by(test_silence.test_an_old_report_after_a_pause)
def the_down_are_heard_after_a_pause(patch: pytest.MonkeyPatch) -> None:
    """The silence of nodes that are down restarts as well."""

    def paused(self: FailureDetector, now: float) -> None:
        original(self, now)
        for peer in self._members.down.values():
            peer.liveness.direct_at = now

    original = FailureDetector.on_pause
    patch.setattr(FailureDetector, "on_pause", paused)


@mutants.caught_by(test_silence.test_an_old_report_after_a_pause)
def an_old_report_raises_the_dead(patch: pytest.MonkeyPatch) -> None:
    """A new heartbeat number brings back a node that is down, however old the report is."""

    def signed(self: FailureDetector, peer: Peer, evidence: str, now: float) -> list[Effect]:
        if peer.state not in PRESENT:
            return self._members.show(peer, evidence, now)
        return original(self, peer, evidence, now)

    original = FailureDetector._on_sign_of_life
    patch.setattr(FailureDetector, "_on_sign_of_life", signed)


# ---- long handovers


@mutants.caught_by(test_restarts.test_a_crash_loop_with_a_long_table)
def every_page_extends_a_handover(patch: pytest.MonkeyPatch) -> None:
    """Pages of any incarnation extend a handover."""

    def extend(self: Node, until: float) -> None:
        self.held_until = max(self.held_until, until) if self.held else 0.0

    patch.setattr(Node, "extend", extend)


@mutants.caught_by(test_restarts.test_a_crash_loop_with_a_long_table)
def an_extended_grace_is_extended(patch: pytest.MonkeyPatch) -> None:
    """An incarnation may extend a handover that the previous one has extended."""

    def begin(self: Node, *rest: Any) -> None:
        before = self.held_until
        original(self, *rest)
        self.extensible |= rest[1] <= before

    original = Node.begin
    patch.setattr(Node, "begin", begin)


@mutants.caught_by(test_restarts.test_a_crash_loop_with_a_long_table)
def extensions_add_up(patch: pytest.MonkeyPatch) -> None:
    """Each page adds time to what is left of a handover."""

    def extend(self: Node, _: float) -> None:
        if self.held is not None and self.extensible:
            self.held_until += 4.0

    patch.setattr(Node, "extend", extend)


@mutants.caught_by(test_restarts.test_a_restart_with_a_long_table)
def no_page_extends_a_handover(patch: pytest.MonkeyPatch) -> None:
    """The pages of a long transfer do not extend a handover."""
    patch.setattr(Node, "extend", lambda *_: None)


@pytest.mark.release_only
@pytest.mark.parametrize("name", mutants.params())
def test_a_mutant_is_caught(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The story that it breaks fails."""
    mutants.demand(name, monkeypatch)

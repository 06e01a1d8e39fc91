"""Random worlds, and that a seed is all that a world depends on."""

import os
import subprocess
import sys
from copy import copy
from dataclasses import replace

import pytest

from discoagent.core.dispatch import Dispatcher
from discoagent.core.messages import Envelope, Heartbeat
from discoagent.sim.chaos import run_seed
from discoagent.sim.profile import CROWDS, Profile

pytestmark = pytest.mark.thorough

SEEDS = 5  # thousands more are in test_soak.py
AT_ONCE = 5
RARE = (378, 774, 1_237, 1_799, 2_169, 2_321, 5_448, 7_011, 7_148, 10_093, 20_105, 30_224, 40_318)
RARE_WITH_CLONES = (499, 563, 902, 1_532, 2_515, 4_311, 5_400, 9_775)
REPLAYED = """
from discoagent.sim.chaos import run_seed
print(*[run_seed(seed).digest for seed in (9, 12, 66)])
"""


@pytest.mark.parametrize("first", range(0, SEEDS, AT_ONCE))
def test_no_check_fails(first: int) -> None:
    """Safety after every step of the trouble, agreement after it, then silence."""
    reports = [run_seed(seed) for seed in range(first, first + AT_ONCE)]

    assert [(report.seed, str(report.failure)) for report in reports if report.failure] == []
    assert sum(report.events for report in reports) > 50


@pytest.mark.parametrize("seed", [CROWDS + 8, pytest.param(CROWDS + 14, marks=pytest.mark.soak)])
def test_no_check_fails_in_a_crowd(seed: int) -> None:
    """Clusters of 9 and 37 nodes, with racks that are cut off from a few hosts."""
    assert run_seed(seed).failure is None


@pytest.mark.soak
@pytest.mark.parametrize("seed", RARE + RARE_WITH_CLONES)
def test_seeds_with_rare_faults(seed: int) -> None:
    """These worlds have faults that few others have."""
    profile = Profile.swarm(seed)
    if seed not in RARE_WITH_CLONES:
        profile = replace(profile, clones=0.0)

    assert run_seed(seed, profile=profile).failure is None


def test_a_third_node_refuses_the_winning_clone_for_the_losers_sake():
    assert run_seed(350_731).failure is None


@pytest.mark.soak
@pytest.mark.timeout(3_600)
@pytest.mark.parametrize("first", range(0, 1_000, 100))
def test_worlds_with_many_clones(first: int) -> None:
    seeds = range(first, first + 100)
    reports = [run_seed(it, profile=replace(Profile.swarm(it), clones=0.3)) for it in seeds]

    assert [(report.seed, str(report.failure)) for report in reports if report.failure] == []


@pytest.mark.parametrize("seed", [2_576, 8_192])
def test_the_checks_allow_for_a_paused_observer(seed):
    """In one world it still syncs with a dead, hidden peer; in the other it leaves while paused."""
    assert run_seed(seed).failure is None


def test_a_starved_host_recovers_when_the_faults_end():
    lines = []
    run_seed(1, lines.append, Profile(nodes=2, seconds=2.0, starved=2.0, outage=60.0))
    during, _, afterwards = "\n".join(lines).partition("all faults end")

    assert "is stopped" in during
    assert "receives" in afterwards
    assert "is stopped" not in afterwards


@pytest.mark.release_only
def test_a_trace_depends_on_its_seed_alone() -> None:
    """Not on how this process hashes strings. In world 66 a host has two connections to a peer."""
    digests = set()
    for hash_seed in ("1", "2"):
        done = subprocess.run(
            [sys.executable, "-c", REPLAYED],
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            capture_output=True,
            text=True,
            check=True,
        )
        digests.add(done.stdout)

    assert len(digests) == 1


@pytest.mark.release_only
def test_routine_heartbeats_have_the_effect_of_any_other(monkeypatch: pytest.MonkeyPatch) -> None:
    """After each that takes the fast path, the peer is as the general path would leave it."""
    original, compared = Dispatcher.try_routine_heartbeat, []

    def routine(self: Dispatcher, heartbeat: Heartbeat, via: tuple[str, ...], now: float) -> bool:
        peers, name = self._members.peers, self._members.names_by_hash.get(heartbeat.node_hash, "")
        twin = copy(peers.get(name))
        if twin is not None:
            twin.liveness, twin.port, twin.digests = map(
                copy, (twin.liveness, twin.port, twin.digests)
            )
        if not original(self, heartbeat, via, now):
            return False
        assert twin is not None
        peer, peers[name] = peers[name], twin
        assert self.receive(Envelope(heartbeat, None, via=via), now) == []
        assert twin == peer
        peers[name] = peer
        compared.append(name)
        return True

    monkeypatch.setattr(Dispatcher, "try_routine_heartbeat", routine)

    assert [run_seed(seed).failure for seed in range(SEEDS, SEEDS + 3)] == [None] * 3
    assert len(compared) > 100

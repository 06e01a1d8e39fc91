"""Worlds in which a hidden node's metas are removed one by one, so that faults interrupt that."""

from dataclasses import replace

import pytest

from discoagent.core.effects import EntryEvent
from discoagent.core.entry import Cause
from discoagent.core.index import VisibleIndex
from discoagent.core.node import Node
from discoagent.sim import Profile
from discoagent.sim.chaos import run_seed
from tests.soak import in_soak

pytestmark = pytest.mark.thorough


def with_tiny_slices(seed: int) -> Profile:
    profile = Profile.swarm(seed)
    knobs = replace(profile.knobs, removal_slice=1)
    return replace(profile, nodes=3, presence=8.0, cuts=0.5, crashes=0.2, knobs=knobs)


@pytest.mark.timeout(900)
@pytest.mark.parametrize("seeds", [range(3), in_soak(range(3, 43))], ids=str)
def test_no_check_fails(seeds: range, monkeypatch: pytest.MonkeyPatch) -> None:
    original, interrupted = VisibleIndex.show, []

    def show(self: VisibleIndex, node: Node, cause: Cause) -> list[EntryEvent]:
        interrupted.append(bool(node.leftovers))
        return original(self, node, cause)

    monkeypatch.setattr(VisibleIndex, "show", show)
    reports = (run_seed(seed, profile=with_tiny_slices(seed)) for seed in seeds)

    assert [(it.seed, str(it.failure)) for it in reports if it.failure] == []
    assert any(interrupted)

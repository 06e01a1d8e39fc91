"""Worlds in which the rings of the peers are always at their shared bound."""

from dataclasses import replace

import pytest

from discoagent.core.ring import Ring
from discoagent.sim import Knobs, Profile
from discoagent.sim.chaos import run_seed
from tests.sim.worlds import three, told
from tests.soak import in_soak

pytestmark = pytest.mark.thorough


def with_short_rings(seed: int) -> Profile:
    """Return the seed's own world, but with loss, cuts, restarts and a tiny bound."""
    profile = Profile.swarm(seed)
    steps, spared = ((0, 0), (6, 1), (12, 4))[seed % 3]
    return replace(
        profile,
        nodes=max(profile.nodes, 3),
        writes=max(profile.writes, 2.0),
        loss=profile.loss or 0.1,
        cuts=profile.cuts or 0.1,
        crashes=profile.crashes or 0.1,
        knobs=replace(profile.knobs, peer_rings_steps=steps, short_ring_steps=spared),
    )


@pytest.mark.release_only
@pytest.mark.parametrize(
    "seeds", [range(3), *(in_soak(range(it, it + 10)) for it in range(3, 153, 10))], ids=str
)
def test_no_check_fails(seeds: range, monkeypatch: pytest.MonkeyPatch) -> None:
    """Among the checks: a token resumes exactly or not at all, and the budget counts all rings."""
    original, dropped = Ring.shorten, []

    def shorten(self: Ring, arrival: int) -> None:
        before = len(self)
        original(self, arrival)
        dropped.append(before - len(self))

    monkeypatch.setattr(Ring, "shorten", shorten)
    reports = (run_seed(seed, profile=with_short_rings(seed)) for seed in seeds)

    assert [(it.seed, str(it.failure)) for it in reports if it.failure] == []
    assert sum(dropped) > 10 * len(seeds)


@pytest.mark.parametrize(("spared", "cause"), [(None, "deregistered"), (0, "unknown")])
def test_a_third_node_repairs_from_its_last_steps(spared: int | None, cause: str) -> None:
    """The link between a and b is cut. Without those steps, c could only serve a scan."""
    world = three(profile=Profile(knobs=Knobs(peer_rings_steps=0, short_ring_steps=spared)))
    world.cut("a", "b")
    world.cut("b", "a")

    world.withdraw("a", "web", "a")
    world.until(lambda: "web/a@a" not in world.shown("b"), within=15)

    assert told(world, "b")[-1] == ("removed", "a@a", cause)
    world.settle()

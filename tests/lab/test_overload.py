"""Agents with a key that share one core do not lose each other when it is taken from them."""

import pytest

from tests.benchmarks.kit.load import pause
from tests.benchmarks.kit.processes import load_of
from tests.benchmarks.kit.shared_core import held, shared_core
from tests.lab.waiting import DEADLINE
from tests.waiting import wait_until

pytestmark = pytest.mark.lab


def advice_on_mtu(mesh):
    return [line for agent in mesh.agents.values() for line in agent.lines if "MTU" in line]


@pytest.mark.release_only
def test_a_wave_of_restarts_on_a_busy_core_ends():
    with shared_core(10) as mesh:
        wave = ["n7", "n8", "n9"]
        with mesh.busy_loops(20):
            mesh.restart(wave)
            wait_until(mesh.agree, 2 * DEADLINE)

        assert [pair for pair in mesh.downs() if not {*pair} & {*wave}] == []
        assert advice_on_mtu(mesh) == []


@pytest.mark.release_only
def test_a_slow_agent_is_back_after_its_release_and_costs_no_other():
    with shared_core(6) as mesh:
        wait_until(mesh.agree)
        slow = mesh.agents["n5"]
        with held(slow.pid, load_of([slow.pid], 2) / 100 / 2):
            pause(10)
        wait_until(mesh.agree)

        assert [pair for pair in mesh.downs() if "n5" not in pair] == []
        assert advice_on_mtu(mesh) == []

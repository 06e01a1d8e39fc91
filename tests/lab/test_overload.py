"""Agents with a key that share one core do not lose each other when it is taken from them."""

import pytest

from tests.agent.harness import wait_until
from tests.benchmarks.kit.load import pause
from tests.benchmarks.kit.processes import load_of
from tests.benchmarks.kit.shared_core import held, shared_core
from tests.lab.waiting import DEADLINE

pytestmark = pytest.mark.lab


def test_a_wave_of_restarts_on_a_busy_core_ends():
    with shared_core(10) as mesh:
        wave = ["n7", "n8", "n9"]
        with mesh.busy_loops(20):
            mesh.restart(wave)
            wait_until(mesh.agree, 2 * DEADLINE)

        assert [pair for pair in mesh.downs() if not {*pair} & {*wave}] == []


def test_a_slow_agent_is_not_lost_and_gets_little_more_to_do():
    with shared_core(6) as mesh:
        wait_until(mesh.agree)
        slow = mesh.agents["n5"]
        need = load_of([slow.pid], 2) / 100
        beats, sent = mesh.received("n5")["Heartbeat"], mesh.received("n5").total()
        with held(slow.pid, need / 4):
            pause(10)
        wait_until(mesh.agree)

        received = mesh.received("n5")
        assert received.total() - sent <= 2 * (received["Heartbeat"] - beats)
        assert mesh.downs() == []

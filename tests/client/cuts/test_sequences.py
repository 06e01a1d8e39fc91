"""Random sequences of calls: nothing hangs or spins, and the agent lists what the manual says.

A failure prints the steps of its sequence. A seed repeats the steps, but not their timing.
"""

import time
from collections import Counter

import pytest

from discoagent.client.registration import schedule
from tests.agent import preloaded
from tests.client.cuts import sequences
from tests.soak import in_soak

pytestmark = pytest.mark.thorough

BATCH_SIZE = 10
RENEWAL_SECONDS = 0.2
SPIN_LOOKUPS = 2_000  # in one second; a whole round of steps needs a few hundred


@pytest.fixture(autouse=True)
def quick_renewals(monkeypatch):
    monkeypatch.setattr(schedule, "RENEWALS_PER_TTL", sequences.TTL / RENEWAL_SECONDS)
    monkeypatch.setattr(preloaded, "in_use", True)


@pytest.fixture(autouse=True)
def no_keeper_spins_or_crashes(monkeypatch, caplog):
    """Crash a keeper that spins, because no test could stop it."""
    lookups, next_renewal = Counter(), schedule.HeldRegistrations.next_renewal

    def counted(schedule):
        key = schedule, int(time.monotonic())
        lookups[key] += 1
        assert lookups[key] < SPIN_LOOKUPS, "the keeper spins"
        return next_renewal(schedule)

    monkeypatch.setattr(schedule.HeldRegistrations, "next_renewal", counted)
    yield
    assert [it.exc_info[1] for it in caplog.get_records("call") if it.exc_info] == []


@pytest.mark.parametrize("batch", [0, 1, *map(in_soak, range(2, 100))])
def test_the_agent_lists_what_the_manual_says(batch):
    checks = sequences.run(range(batch * BATCH_SIZE, (batch + 1) * BATCH_SIZE))

    print("checks by exemption:", dict(checks))
    assert checks[None] > 0.8 * checks.total()

"""The test of the whole, from outside; `tests/whole` has its driver."""

import pytest

from tests.whole.rounds import Driver


@pytest.mark.release_only
@pytest.mark.lab
def test_all_views_agree_after_the_restart_of_a_site_and_the_loss_of_a_host():
    """In this seed west restarts, its gateways first, after other processes have changed what its
    applications hold. A change of the driver's choices needs a new seed with these steps.
    """
    steps = "\n".join(Driver(3157).run(rounds=2))

    assert "FAULT restart site" in steps
    assert "FAULT isolate until down" in steps


@pytest.mark.soak
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("seed", range(1, 11))
def test_all_views_agree_after_each_round(seed):
    Driver(seed).run(rounds=25)

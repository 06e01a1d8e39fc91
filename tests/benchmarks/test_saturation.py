"""An agent under more presence changes than it can process."""

import pytest

from tests.benchmarks.kit.saturation import overload


@pytest.mark.soak
@pytest.mark.timeout(400)
def test_an_agent_withstands_twice_its_saturating_rate() -> None:
    """For a minute it removes no healthy instance and bounds its memory. Afterwards it agrees."""
    overload()

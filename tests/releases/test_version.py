"""The source knows its place among the releases."""

from packaging.version import Version

import discoagent
from discoagent.agent.operator.diagnosis import PREVIOUS_RELEASE
from tests.releases.known import PREVIOUS


def test_the_version_is_higher_than_that_of_the_previous_release():
    """pip replaces an installed release only with a higher version."""
    assert Version(discoagent.__version__) > Version(PREVIOUS.version)


def test_doctor_knows_the_previous_release():
    assert PREVIOUS.version == PREVIOUS_RELEASE

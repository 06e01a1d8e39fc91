"""The datacenters that the tests of a file share."""

import pytest

from tests.agent.harness import PATIENT
from tests.doors.datacenters.east import east_and_west


@pytest.fixture(scope="module")
def east():
    """Each datacenter has a service `web`; tests that change something use others."""
    with east_and_west(PATIENT) as east:
        east.here.register("web", id="w1", address="10.1.0.1", port=80, tags=["v1"])
        east.export("web", id="w1", address="10.2.0.1", port=81, tags=["V2"], meta={"k": "v"})
        east.export("web", id="w2", address="fd00::2", port=82)
        east.export("Big.Db", address="10.2.0.3", port=83, tags=["main"])
        east.export("only", address="10.2.0.4", port=84)
        east.there.maint("only/only-84")
        east.export("only", address="10.2.0.5", port=85)
        yield east

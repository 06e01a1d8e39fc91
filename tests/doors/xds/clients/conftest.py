"""The fleet that the tests of a file share."""

from contextlib import ExitStack

import pytest

from tests.doors.programs import missing
from tests.doors.xds.clients.fleet import Fleet


@pytest.fixture(scope="module")
def shared_fleet():
    if lacks := missing():
        pytest.skip(f"missing: {lacks}")
    with ExitStack() as stack:
        yield Fleet(stack)


@pytest.fixture
def fleet(shared_fleet):
    """Fail any test in which a client refuses a response."""
    door = shared_fleet.door
    first = len(door.lines)
    with shared_fleet.undo:
        yield shared_fleet
    print("--- door", *door.lines[first:], "--- envoy", *shared_fleet.envoy.lines[-20:], sep="\n")
    assert [it for it in door.lines[first:] if "refused" in it] == []


@pytest.fixture
def own_fleet():
    """Return a fleet whose processes the test may replace."""
    if lacks := missing():
        pytest.skip(f"missing: {lacks}")
    with ExitStack() as stack:
        fleet = Fleet(stack)
        with fleet.undo:
            yield fleet
        print("--- door", *fleet.door.lines, sep="\n")

"""The names of a door's own datacenter."""

import pytest

from discoagent.doors.location import Location, located


@pytest.mark.parametrize(
    ("configured", "status", "shown", "own"),
    [
        (None, {}, "dc1", {"dc1"}),
        (None, {"datacenter": "east"}, "east", {"east"}),
        ("EU.fra", {}, "EU.fra", {"eu.fra"}),
        ("EU.fra", {"datacenter": "east"}, "EU.fra", {"eu.fra", "east"}),
        ("EU.fra", {"gateways": ["g"]}, "EU.fra", {"eu.fra", "dc1"}),
    ],
)
def test_the_own_names(configured, status, shown, own):
    location = located(configured, status, Location())

    assert location.name == shown
    assert {it for it in ("dc1", "east", "eu.fra") if location.other(it.upper()) is None} == own
    assert location.other("West") == "west"


def test_an_agent_that_starts_again_does_not_take_the_gateways_away():
    """Else the names of other datacenters would be taken for the own for a moment."""
    before = located(None, {"gateways": ["g"], "ready": True}, Location())

    assert located(None, {"gateways": [], "ready": False}, before).gateway
    assert not located(None, {"gateways": [], "ready": True}, before).gateway

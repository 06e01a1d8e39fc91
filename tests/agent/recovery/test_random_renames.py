"""Random reboots, renames, requests and failed writes on a real store, against a model."""

import pytest

from tests.agent.recovery.starts import NAMES, NODE, Host, found_by, random_starts, value_of
from tests.soak import in_soak

pytestmark = pytest.mark.thorough

STARTS, MACHINE = 40, 7


def apply(listing, verb, id_, value):
    reason = str(value) if verb == "maint" else None
    if id_ == NODE:
        listing.pop(NODE, None)
        listing |= {NODE: reason} if reason else {}
    elif verb == "register":
        listing.setdefault(id_, [value, None])[0] = value
    elif verb in ("deregister", "close"):
        listing.pop(id_, None)
    elif id_ in listing:
        listing[id_][1] = reason


@pytest.mark.parametrize("seed", [0, *map(in_soak, range(1, 500))])
def test_each_name_has_what_was_requested_under_any(tmp_path, seed):
    host, expected = Host(tmp_path / "state"), {}
    starts = [it._replace(machine=MACHINE) for it in random_starts(seed, STARTS)]
    for number, start in enumerate(starts, 1):
        assert host.play(start) == expected, starts[:number]

        for place, request in enumerate(start.requests):
            apply(expected, *request, value_of(number, place))

    assert [found_by(host.directory, it, machine=MACHINE) for it in NAMES] == len(NAMES) * [
        expected
    ]
    assert not list(host.directory.glob("@*/@*"))

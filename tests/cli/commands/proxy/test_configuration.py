"""haproxy's weights."""

from types import SimpleNamespace

import pytest

from discoagent.cli.commands.proxy.configuration import server_weights


def instance(port, weight, address="10.0.0.1"):
    weights = {"passing": 1, "warning": weight}
    return SimpleNamespace(port=port, address=address, state="warning", weights=weights)


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ([1, 1], [16, 16]),
        ([100, 100], [16, 16]),
        ([19, 1], [247, 13]),
        ([100, 1], [200, 2]),
        ([65_535, 1], [256, 1]),
        ([0, 3], [16]),
        ([0, 0], [16, 16]),
    ],
)
def test_the_proportions_stay(given, expected):
    instances = [instance(port, weight) for port, weight in enumerate(given, 1)]

    assert list(server_weights(instances).values()) == expected


def test_two_instances_at_one_place_count_once():
    instances = [instance(1, 1), instance(1, 2, "::ffff:10.0.0.1"), instance(2, 2)]

    assert server_weights(instances) == {(1, "10.0.0.1"): 16, (2, "10.0.0.1"): 16}

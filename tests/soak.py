"""Cases of a test that repeat another one, and so run only with `-m soak`."""

import pytest


def in_soak(*values, **options):
    """Return a case for `parametrize`."""
    return pytest.param(*values, marks=pytest.mark.soak, **options)


def first_and_last(values):
    """Return cases for `parametrize`, of which those between the two ends belong to the soak."""
    first, *between, last = values
    return [first, *map(in_soak, between), last]


def in_turn(values, variants):
    """Return all pairs for `parametrize`. Outside the soak, the values take the variants in turn,
    and only the last value has them all.
    """
    return [
        (value, variant)
        if value == values[-1] or variant == variants[place % len(variants)]
        else in_soak(value, variant)
        for place, value in enumerate(values)
        for variant in variants
    ]

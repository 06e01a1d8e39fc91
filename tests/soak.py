"""Cases of a test that repeat another one, and so run only with `-m soak`."""

import pytest


def in_soak(*values, **options):
    """Return a case for `parametrize`."""
    return pytest.param(*values, marks=pytest.mark.soak, **options)


def first_and_last(values):
    """Return cases for `parametrize`, of which those between the two ends belong to the soak."""
    first, *between, last = values
    return [first, *map(in_soak, between), last]

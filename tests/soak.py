"""Cases of a test that repeat another one, and so run only with `-m soak`."""

import pytest


def in_soak(*values, **options):
    """Return a case for `parametrize`."""
    return pytest.param(*values, marks=pytest.mark.soak, **options)

"""The operations of the local API accept and refuse the same arguments as the previous release."""

import json
import sys
from pathlib import Path

import pytest

from tests.releases.known import PREVIOUS
from tests.releases.running import TODAY

pytestmark = pytest.mark.releases

PROGRAM = [sys.executable, "-P", str(Path(__file__).with_name("parsed_arguments.py"))]


def without_additions(now, before):
    """Return today's outcome without the fields that the previous release lacks."""
    if isinstance(now, dict) and isinstance(before, dict):
        return {it: without_additions(now[it], before[it]) for it in now if it in before}
    if isinstance(now, list) and isinstance(before, list) and len(now) == len(before):
        return list(map(without_additions, now, before, strict=False))
    return now


def test_the_same_values_and_errors(code_of):
    before, now = (json.loads(it.run(PROGRAM)) for it in (code_of(PREVIOUS), TODAY))
    for outcome in before.values():
        outcome.pop("message", None)  # its wording may change, and lists new arguments

    differences = {
        case: (outcome, now.get(case))
        for case, outcome in before.items()
        if without_additions(now.get(case), outcome) != outcome
    }

    assert {"call", "error"} <= {name for it in before.values() for name in it}
    assert differences == {}

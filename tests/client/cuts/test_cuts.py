"""Each changing call of both clients is cut at each of its requests.

After the recovery, and after a further restart, the agent must list what the open handles say, or
what `exemptions.py` permits. With `DISCO_TEST_CUTS=REGEX`, the soak runs only the matching cases.
"""

import inspect
import os
import random
import re

import pytest

from discoagent import aio, client
from discoagent.client.registration import succession
from tests.agent import preloaded
from tests.client.cuts import trials
from tests.client.cuts.cases import all_cases
from tests.client.cuts.changes import CHANGES, CHANGING_NOTHING, REPEATING
from tests.client.cuts.exemptions import EXEMPTIONS
from tests.house.project import PACKAGE
from tests.soak import in_soak

pytestmark = pytest.mark.thorough

BATCH_SIZE = 80  # so that 1,024 file descriptors suffice
DRAWS_PER_CHANGE = 4
CASES = {str(it): it for it in all_cases()}
# Regressions, which are always in the sample.
PINNED = [
    r"Disco.(register|track)\((|lease)\) \w+ (plain|closed) .* late timeout",
    r"Disco.track\(static unheld\) \w+ (plain|closed) .* late timeout",
    r"Disco.register\(\) \w+ retried .* late timeout",
    r"Disco.register_many\(again\) \w+ plain register#0 answer late timeout",
    r"Disco.register_many\(again.*\) tasks plain register#0 answer late cancel",
    r"Disco.track\((|static unheld)\) \w+ (plain|closed) .* answer kill (waits|timeout|cancel)",
    r"Disco.register\((|wait_seen)\) tasks plain .* late cancel",
    r"Registration.close\(\) \w+ (plain|closed) .* late (timeout|cancel)",
    r"Registration.update\(\) \w+ plain .* answer lost waits",
    r"(Disco.register|Disco.track|Track.close)\(\) threads plain .* late interrupt",
]


def matching(pattern):
    return [name for name in CASES if re.fullmatch(pattern, name)]


def sample():
    """Return the pinned cases, and some of each change. A new change leaves the others' draws."""
    names = [name for pattern in PINNED for name in matching(pattern)]
    for change in CHANGES:
        own = [name for name, case in CASES.items() if case.change is change]
        names += random.Random(change.name).sample(own, DRAWS_PER_CHANGE)
    return list(dict.fromkeys(names))


def batches(names, param, label):
    starts = range(0, len(names), BATCH_SIZE)
    return [param(names[it : it + BATCH_SIZE], id=f"{label}-{it}") for it in starts]


@pytest.fixture(autouse=True)
def quick_restarts(monkeypatch):
    monkeypatch.setattr(succession, "LATE_SECONDS", 0.1)
    monkeypatch.setattr(preloaded, "in_use", True)  # also in the soak: nothing is measured


@pytest.fixture
def run_cases(pytestconfig):
    def run(names):
        if pytestconfig.getoption("--event-loop") == "uvloop":  # its clock cannot be advanced
            names = [it for it in names if not re.search(" tasks .*timeout", it)]
        return trials.run([CASES[it] for it in names])

    return run


@pytest.mark.parametrize(
    "names",
    batches(sample(), pytest.param, "sample")
    + batches(matching(f".*({os.environ.get('DISCO_TEST_CUTS', '')}).*"), in_soak, "all"),
)
def test_the_agent_lists_what_the_handles_say(names, run_cases):
    oracles = run_cases(names)

    faults = [f"{it.case}: {it.faults[0]}" for it in oracles if it.faults]
    assert not faults, "\n".join(faults)


def test_each_exemption_is_needed(run_cases):
    needed = {name: it for it in EXEMPTIONS for name in matching(it.examples)}

    for oracle in run_cases(needed):
        name = str(oracle.case)
        assert (oracle.faults, oracle.exemptions) == ([], {needed[name]}), name


@pytest.mark.parametrize("exemption", EXEMPTIONS, ids=lambda it: it.applies.__name__)
def test_each_exemption_is_in_the_manual(exemption):
    page = (PACKAGE / "manual/limits.md").read_text(encoding="utf-8")

    assert exemption.sentence in " ".join(page.split())


@pytest.mark.parametrize(("module", "prefix"), [(client, ""), (aio, "Async")])
def test_the_table_has_each_changing_method(module, prefix):
    methods = {
        f"{kind}.{name}"
        for kind in ("Disco", "Registration", "Track")
        for name, _ in inspect.getmembers(getattr(module, prefix + kind), callable)
        if not name.startswith("_")
    }

    assert methods - {f"Disco.{it}" for it in CHANGING_NOTHING | REPEATING} == {
        it.method for it in CHANGES
    }


def test_cases_have_distinct_names_and_each_pattern_matches():
    assert len(CASES) == len(all_cases())
    patterns = [*PINNED, *(it.examples for it in EXEMPTIONS)]
    assert [it for it in patterns if not matching(it)] == []

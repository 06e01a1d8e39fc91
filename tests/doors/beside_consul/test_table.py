"""discoagent answers requests.txt as Consul did when it was recorded, and as Consul does now."""

from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from tests.doors.beside_consul import systems, table
from tests.doors.programs import missing

pytestmark = pytest.mark.thorough

_, CASES = table.read()
QUICK = [it for it in CASES if not it.slow]


@pytest.fixture(scope="module")
def differences():
    with systems.discoagent() as system:
        return table.run(QUICK, partial(table.differences, system, ours=True))


@pytest.mark.parametrize("title", [it.title for it in QUICK])
def test_we_answer_as_consul_did(differences, title):
    assert not differences[title], "\n".join(differences[title])


def test_each_difference_is_one_and_has_a_reason():
    steps = [step for case in CASES for step in case.steps if step.ours]
    assert [it.request for it in steps if it.ours == it.consul or not it.reason] == []
    assert len({it.title for it in CASES}) == len(CASES)


@pytest.mark.release_only
@pytest.mark.doors
@pytest.mark.timeout(240)  # Consul deregisters after 60 to 90 s
@pytest.mark.skipif(bool(lacks := missing("consul")), reason=f"missing: {lacks}")
def test_both_answer_as_recorded_also_the_slow_cases():
    def found(system, *, ours):
        results = table.run(CASES, partial(table.differences, system, ours=ours))
        return [f"{'ours' if ours else 'Consul'}: {it}" for each in results.values() for it in each]

    with (
        systems.own_network(),
        systems.consul() as consul,
        systems.discoagent() as discoagent,
        ThreadPoolExecutor() as threads,
    ):
        of_consul = threads.submit(found, consul, ours=False)
        both = found(discoagent, ours=True) + of_consul.result()
    assert not both, "\n".join(both)

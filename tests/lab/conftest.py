"""Lab tests are skipped only where no lab can be made, for a reason that names what is missing."""

from collections.abc import Generator
from pathlib import Path

import pytest

from tests.collection import boots
from tests.lab import booted, netlab
from tests.lab.waiting import DEADLINE

HERE = Path(__file__).parent
# These begin, so that no worker ends alone with one of them.
LONGEST = (
    "test_service_routine.py",
    "test_service_by_name.py",
    "test_service_package_upgrades.py",
    "test_service_package.py",
    "test_service_healthy.py",
    "test_service_verdicts.py",
    "test_service_boot.py",
    "test_healing.py",
    "test_whole.py",
    "test_service_upgrade.py",
    "test_service_units.py",
    "test_service_package_runtime.py",
    "test_service_turns.py",
    "test_service_theft.py",
)


@pytest.fixture(autouse=True)
def lab_can_be_made(request: pytest.FixtureRequest) -> None:
    """Skip the test where the machine has no labs, or no systemd for those that boot it."""
    if lacking := netlab.missing() + (booted.missing() if boots(request.node.path) else []):
        pytest.skip(f"missing: {', '.join(lacking)}")


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Let a lab test take longer than any of its deadlines; begin with the longest and busiest."""
    places = {HERE / name: place for place, name in enumerate(LONGEST)}
    items.sort(key=lambda it: (places.get(it.path, len(places)), not boots(it.path)))
    for item in items:
        if item.path.parent == HERE and item.get_closest_marker("timeout") is None:
            item.add_marker(pytest.mark.timeout(3 * DEADLINE))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Turn a skipped lab test into a failure where namespaces work: a skip would hide a fault."""
    report = yield
    if report.skipped and netlab.namespaces_work():
        _, _, reason = report.longrepr if isinstance(report.longrepr, tuple) else ("", 0, "")
        report.outcome = "failed"
        report.longrepr = f"a lab test may not be skipped where namespaces work: {reason}"
    return report

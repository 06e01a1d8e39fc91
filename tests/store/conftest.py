"""A busy machine must not count as a slow disk."""

import pytest

from tests.store.writer import wait_for_slow_disks


@pytest.fixture(autouse=True)
def no_disk_is_slow(monkeypatch: pytest.MonkeyPatch) -> None:
    wait_for_slow_disks(monkeypatch.setattr)

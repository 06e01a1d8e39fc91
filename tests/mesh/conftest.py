"""Every test here opens sockets: none may be left."""

from collections.abc import Iterator

import pytest

from tests.leaks import open_files
from tests.mesh import peers
from tests.waiting import DEADLINE


@pytest.fixture(autouse=True)
def no_descriptor_is_left() -> Iterator[None]:
    """Fail a test that leaves a new descriptor open."""
    before = open_files()
    yield
    for peer in list(peers.OPEN):  # of a test that failed before it could close them
        peer.close()
    assert open_files() <= before


@pytest.fixture(autouse=True)
def silent_askers_stay(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the idle timeout from closing a connection that a test expects another rule to close."""
    monkeypatch.setattr("discoagent.mesh.wan_port.SILENT_ASKER_SECONDS", 2 * DEADLINE)


@pytest.fixture
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Have agents close connections without a handshake soon."""
    monkeypatch.setattr("discoagent.mesh.sockets.HANDSHAKE_TIMEOUT_MS", 500)

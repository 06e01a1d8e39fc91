"""The cases of `browsers` that have a baseline run at a tiny size, and find all lists right."""

import pytest

from tests.benchmarks import browsers
from tests.benchmarks.kit import room_costs
from tests.releases.known import PREVIOUS


@pytest.mark.soak
@pytest.mark.doors
@pytest.mark.usefixtures("node_environment")
@pytest.mark.timeout(600)
def test_rooms_beside_the_last_release(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in ("uvicorn", "websockets"):
        pytest.importorskip(module, reason=f"needs {module}: pip install --group doors")
    monkeypatch.setattr(room_costs, "ROUNDS", 1)
    cases = ("large-room", "mass-leave")

    browsers.main(sockets=20, cases=cases, seconds=0.2, baseline=PREVIOUS.commit)

    printed = capsys.readouterr().out
    for operation in ("join", "change", "broadcast", "leave"):
        assert f"x  the server, CPU time for a {operation}" in printed

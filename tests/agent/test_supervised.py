"""An agent's notifications to its service manager: ready, its status, and its end."""

import shutil
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.agent.harness import Cluster, scratch_directory, start_agent
from tests.agent.notified import Listener
from tests.waiting import wait_until


@pytest.fixture
def manager(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Listener]:
    """The service manager as an agent sees it; its watchdog waits for 1.5 s."""
    listener = Listener(str(tmp_path / "notify"))
    monkeypatch.setenv("NOTIFY_SOCKET", listener.path)
    monkeypatch.setenv("WATCHDOG_USEC", "1500000")
    yield listener
    listener.close()


def test_an_agent_under_a_manager(manager: Listener) -> None:
    """Not before it is ready, then again and again, and at its end; a stopped one is silent."""
    with (
        scratch_directory() as directory,
        start_agent(directory, join=["127.0.0.1:1"], ready=False) as agent,
        agent.raw() as asker,
    ):
        assert asker.ask("status")["ready"] is False
        assert not [each for each in manager.heard() if "READY" in each]
        agent.wait_ready()
        asker.register("web")
        told = ""

        def knows_of_it() -> bool:
            nonlocal told
            told += "\n".join([*manager.heard(), ""])
            return "STATUS=alone, nodes: 1 alive; instances: 1, 1 of them here" in told

        wait_until(knows_of_it)
        assert told.count("READY=1") == 1
        wait_until(lambda: "WATCHDOG=1" in manager.heard())
        assert agent.stop() == 0

        heard = manager.heard()
        stopping = heard.index("STOPPING=1\nSTATUS=stopping")
        assert heard[stopping + 1] == "EXTEND_TIMEOUT_USEC=40000000"


def test_a_second_incarnation_in_one_process_is_no_end(manager: Listener) -> None:
    """After STOPPING the manager would end the process."""
    with Cluster("b", "a") as cluster:
        assert cluster["a"].stop(signal.SIGKILL) == -signal.SIGKILL
        shutil.rmtree(cluster["a"].state)
        manager.heard()
        cluster.start("a", program="tests.agent.programs.year_ago")
        cluster.wait_acquainted()
        assert any("starting a higher incarnation" in line for line in cluster["a"].lines)
        told: list[str] = []

        def is_ready() -> bool:
            told.extend(manager.heard())
            return any("READY=1" in each for each in told)

        wait_until(is_ready)
        assert not [each for each in told if "STOPPING" in each]

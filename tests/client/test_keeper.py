"""The life of the thread that maintains a client's registrations."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from discoagent.client import Disco
from discoagent.client._sync import keeper
from tests.agent.harness import AgentProcess
from tests.leaks import keepers, open_files
from tests.waiting import DEADLINE, wait_until


def test_clients_that_are_never_closed_leave_nothing(agent: AgentProcess) -> None:
    threads, descriptors = keepers(), open_files()
    for _ in range(3):
        with (
            Disco(agent.socket, timeout=DEADLINE).register("job"),
            Disco(agent.socket, timeout=DEADLINE).register("job"),  # the successor of the first
        ):
            assert keepers() - threads

    wait_until(lambda: keepers() <= threads)
    wait_until(lambda: open_files() <= descriptors)


def test_the_thread_ends_and_returns(agent: AgentProcess, monkeypatch: pytest.MonkeyPatch) -> None:
    """It stays for a client that registers again and again."""
    monkeypatch.setattr(keeper, "LINGER_SECONDS", 0.05)
    before = keepers()
    with Disco(agent.socket, timeout=DEADLINE) as disco:
        for _ in range(3):
            disco.register("again").close()
            wait_until(lambda: keepers() <= before)
        monkeypatch.setattr(keeper, "LINGER_SECONDS", 3600)
        used = set()
        for _ in range(3):
            with disco.register("again"):
                used |= keepers() - before
        assert len(used) == 1
    wait_until(lambda: keepers() <= before)


def test_close_does_not_wait_for_a_call_that_is_stuck(
    agent: AgentProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As when a signal handler lets another thread close the client, and waits for that."""
    monkeypatch.setattr(keeper, "STUCK_SECONDS", 0.05)
    disco = Disco(agent.socket, timeout=DEADLINE)
    made = disco.register("stuck")
    with ThreadPoolExecutor() as pool, disco._requests.keeper.calling_for(made._held):
        pool.submit(disco.close).result(DEADLINE)

    with Disco(agent.socket, timeout=DEADLINE) as other:
        wait_until(lambda: not other.list("stuck"))

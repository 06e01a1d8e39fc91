"""The names of users and groups, which are looked up in threads."""

import asyncio
import threading
from contextlib import suppress

import pytest

from discoagent.agent.host import user_names
from discoagent.agent.host.credentials import ClientCredentials
from discoagent.agent.host.threads import Workers
from discoagent.agent.host.user_names import NamesUnknownError, UserNames
from discoagent.errors import AgentUnavailable
from discoagent.system import troubles
from tests.agent.harness import DEADLINE
from tests.mesh.peers import until

ALICE = ClientCredentials(1_001, 100, 0, in_container=True)


def test_a_server_that_does_not_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only the requests that depend on it wait, and no more than a few."""
    answers = threading.Event()

    def looked_up(uid: int, _: int) -> frozenset[str]:
        answers.wait(DEADLINE)
        raise OSError(f"no answer for {uid}")

    def reported(text: str) -> bool:
        return any(text in it.text for it in troubles.current())

    monkeypatch.setattr(user_names, "_looked_up", looked_up)
    monkeypatch.setattr(user_names, "SLOW_SECONDS", 0.01)

    async def story() -> None:
        workers = Workers(asyncio.get_running_loop())
        names = UserNames(workers)
        with pytest.raises(NamesUnknownError) as unknown:
            names.of(ALICE)
        await until(lambda: reported("the groups of uid 1001 hangs"))
        for _ in range(user_names.WAITING_MAX - 1):
            with pytest.raises(NamesUnknownError):
                names.of(ALICE)
        with pytest.raises(AgentUnavailable, match="uid 1001 are still being looked up"):
            names.of(ALICE)
        answers.set()
        with suppress(OSError):
            await unknown.value.known
        assert names.of(ALICE) == {"1001", "@100"}
        assert reported("knows only its number: no answer for 1001")
        workers.close()

    asyncio.run(story())


def test_the_system_s_own_users() -> None:
    """Names come from the user database; unknown users have numbers."""
    assert {"0", "root", "@0", "@root"} <= user_names._looked_up(0, 0)
    assert {"4001", "@65534"} <= user_names._looked_up(4_001, 65_534)

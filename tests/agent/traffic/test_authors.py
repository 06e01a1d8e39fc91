"""The names of the users who set rules."""

import asyncio
import threading
from contextlib import closing
from types import SimpleNamespace

import pytest

from discoagent.agent.host.credentials import ClientCredentials
from discoagent.agent.host.logins import Logins
from discoagent.agent.host.user_names import NamesUnknownError
from discoagent.agent.traffic import authors
from discoagent.agent.traffic.authors import Authors
from discoagent.system import accounts
from tests.waiting import DEADLINE, until

ALICE = ClientCredentials(1_001, 1_001, 7, in_container=False)


async def first_author(named, *arguments):
    with pytest.raises(NamesUnknownError) as unknown:
        named.of(*arguments)
    await unknown.value.known
    return named.of(*arguments)


@pytest.mark.parametrize(
    ("name", "author"), [("alice", "alice"), (None, "uid 1001"), ("x" * 200, "uid 1001")]
)
async def test_a_user_is_named_and_cannot_claim_another_name(monkeypatch, name, author):
    monkeypatch.setattr(authors, "FIRST_WAIT_SECONDS", 2 * DEADLINE)
    monkeypatch.setattr(accounts, "user_with", lambda _: name and SimpleNamespace(pw_name=name))
    with closing(Logins(asyncio.get_running_loop())) as logins:
        assert await first_author(Authors("h2", logins), ALICE, "bob") == f"{author} on h2"


async def test_a_hanging_directory_leaves_the_uid_until_it_answers(monkeypatch):
    answers = threading.Event()

    def hanging(_):
        answers.wait(2 * DEADLINE)
        return SimpleNamespace(pw_name="alice")

    monkeypatch.setattr(authors, "FIRST_WAIT_SECONDS", 0.001)
    monkeypatch.setattr(accounts, "user_with", hanging)
    with closing(Logins(asyncio.get_running_loop())) as logins:
        named = Authors("h2", logins)
        assert await first_author(named, ALICE) == named.of(ALICE) == "uid 1001 on h2"
        assert named.of(ALICE._replace(uid=0), "alice") == "root (sudo alice) on h2"
        answers.set()
        await until(lambda: named.of(ALICE) == "alice on h2")

"""The names of users and groups, which are looked up in threads."""

import asyncio

import pytest

from discoagent.agent.host import user_names
from discoagent.agent.host.access import Privileges
from discoagent.agent.host.credentials import ClientCredentials
from discoagent.agent.host.threads import Workers
from discoagent.agent.host.user_names import NamesUnknownError, UserNames
from discoagent.config.policy import Policy
from discoagent.errors import AgentUnavailable
from discoagent.model.instance import file_owner
from discoagent.system import accounts

NOBODY = ClientCredentials(65_534, 65_534, 0, in_container=True)


@pytest.mark.parametrize("is_partial", [False, True])
async def test_a_server_that_does_not_answer(monkeypatch, is_partial):
    """Only the requests that depend on it wait, and no more than a few. None is refused for it."""
    outage = [accounts.UnansweredError("the groups")]

    def groups_of(_):
        if outage and not is_partial:
            raise outage[0]
        return accounts.Groups(frozenset([1] if outage else [0]), not outage, {})

    monkeypatch.setattr(accounts, "groups_of", groups_of)
    monkeypatch.setattr(user_names, "RETRY_SECONDS", 0.01)

    workers = Workers(asyncio.get_running_loop())
    names = UserNames(workers)
    privileges = Privileges(99, Policy(operators=("@root",)), names)
    with pytest.raises(NamesUnknownError) as unknown:
        privileges.sees_output(NOBODY, file_owner(0))
    await unknown.value.known
    assert "nobody" in names.of(NOBODY, ["alice", "nobody"])
    assert not privileges.sees_output(NOBODY, file_owner(0))
    for _ in range(user_names.WAITING_MAX - 1):
        with pytest.raises(NamesUnknownError) as unknown:
            privileges.is_operator(NOBODY)
    with pytest.raises(AgentUnavailable, match="uid 65534 are still being looked up"):
        privileges.is_operator(NOBODY)
    assert not privileges.sees_output(NOBODY, file_owner(0))

    outage.clear()
    await unknown.value.known
    assert privileges.sees_output(NOBODY, file_owner(0))
    workers.close()


def test_the_system_s_own_users() -> None:
    """Names come from the user database; unknown users have numbers."""
    assert {"0", "root", "@0", "@root"} <= user_names._looked_up(0, 0).names
    assert {"4001", "@65534"} <= user_names._looked_up(4_001, 65_534).names

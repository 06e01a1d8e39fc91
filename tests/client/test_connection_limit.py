"""A user at its limit of connections learns that from each kind of call."""

import asyncio
import contextlib
import socket

import pytest

from discoagent.aio import AsyncDisco
from discoagent.api.zmtp import CLIENT_OPENING
from discoagent.errors import AgentUnavailable
from tests.agent.harness import scratch_directory, start_agent
from tests.waiting import DEADLINE

LIMIT = "has 2 connections to this agent, the maximum for one user"
CALLS = {
    "query": lambda disco: disco.list(),
    "register": lambda disco: disco.register("web"),
    "watch": lambda disco: next(disco.watch("web")),
    "monitor": lambda disco: next(disco.monitor()),
}

# A user gets two connections, and the agent keeps one more open to answer it.
FEW_CONNECTIONS = {"api.protocol.CONNECTIONS_MAX": 4, "agent.local_api.connections.REFUSED_MAX": 1}


@pytest.fixture(scope="module", params=[2, 3], ids=["at the limit", "with refused ones waiting"])
def full(request):
    """Return the socket of an agent to which this user has so many idle connections."""
    with (
        scratch_directory() as directory,
        start_agent(directory, constants=FEW_CONNECTIONS) as agent,
        contextlib.ExitStack() as idle,
    ):
        for _ in range(request.param):
            end = idle.enter_context(socket.socket(socket.AF_UNIX))
            end.connect(agent.socket)
            end.sendall(CLIENT_OPENING)
            assert end.recv(1)  # it is accepted
        yield agent.socket


@pytest.mark.parametrize("call", CALLS)
def test_the_error_names_the_limit(full, connect, call):
    with connect(full, timeout=DEADLINE) as disco:
        for _ in range(2):  # the second call may find the first one's connection
            with pytest.raises(AgentUnavailable, match=LIMIT) as raised:
                CALLS[call](disco)
            assert raised.value.kind == "limit"


def test_all_calls_on_a_connection_get_the_error(full):
    async def ask():
        async with AsyncDisco(full, timeout=DEADLINE) as disco:
            return await asyncio.gather(*(disco.ping() for _ in range(3)), return_exceptions=True)

    assert [LIMIT in str(it) for it in asyncio.run(ask())] == [True] * 3

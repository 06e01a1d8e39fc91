"""The caller's side of `disconnect`, with both clients."""

import asyncio
import signal

import pytest

from discoagent.adapters.phoenix import disconnect
from discoagent.aio import AsyncDisco
from discoagent.client import Disco
from discoagent.errors import AgentUnavailable, DiscoError, InvalidRequest
from discoagent.phoenix import hub
from discoagent.phoenix.logouts import LOGOUT_TOPIC
from tests.adapters.presence_app import agent, disco  # noqa: F401
from tests.waiting import DEADLINE

pytestmark = pytest.mark.thorough

# ruff: noqa: F811 - fixtures


@pytest.fixture(params=["blocking", "asyncio"])
def log_out(request):
    """Return a coroutine function that calls `disconnect` with a new client."""

    async def call(socket, socket_id, **options):
        if request.param == "blocking":
            with Disco(str(socket), **options) as client:
                await asyncio.to_thread(disconnect, client, socket_id)
        else:
            async with AsyncDisco(str(socket), **options) as client:
                await disconnect(client, socket_id)

    return call


async def test_each_call_adds_a_meta_that_outlives_its_client(agent, disco, log_out):
    before = len(disco.presence(LOGOUT_TOPIC).get("0", []))
    await log_out(agent.socket, 0)
    await log_out(agent.socket, "0", require=False)
    assert len(disco.presence(LOGOUT_TOPIC)["0"]) == before + 2


@pytest.mark.parametrize("socket_id", [None, True, False, "", "x" * 300, "\ud800"], ids=range(6))
async def test_an_invalid_id_is_refused(agent, log_out, socket_id):
    with pytest.raises(InvalidRequest, match=r"^socket_id: "):
        await log_out(agent.socket, socket_id)


def test_swapped_arguments_are_refused(disco):
    with pytest.raises(InvalidRequest, match=r"^disco: "):
        disconnect(7, disco)


def test_a_closed_client_is_refused(disco):
    disco.close()
    with pytest.raises(DiscoError, match="was closed"):
        disconnect(disco, 7)


@pytest.mark.parametrize("require", [True, False])
async def test_the_error_names_an_absent_agents_socket(tmp_path, monkeypatch, log_out, require):
    monkeypatch.setattr(hub, "AGENT_WAIT_SECONDS", 0.2)
    with pytest.raises(AgentUnavailable, match=r"no\.sock"):
        await log_out(tmp_path / "no.sock", 1, require=require)


async def test_it_waits_for_an_absent_agent(agent, disco, tmp_path, log_out):
    call = asyncio.create_task(log_out(tmp_path / "s", tmp_path.name))
    await asyncio.wait([call], timeout=0.1)
    assert not call.done()
    (tmp_path / "s").symlink_to(agent.socket)
    await call
    assert len(disco.presence(LOGOUT_TOPIC)[tmp_path.name]) == 1


async def test_a_long_client_timeout_does_not_extend_the_wait(agent, monkeypatch, log_out):
    monkeypatch.setattr(hub, "AGENT_WAIT_SECONDS", 0.1)
    agent.signal(signal.SIGSTOP)
    try:
        with pytest.raises(AgentUnavailable, match=r"did not answer within 0\.1 s"):
            await log_out(agent.socket, "stalled", timeout=2 * DEADLINE)
    finally:
        agent.signal(signal.SIGCONT)


async def test_a_short_client_timeout_does_not_end_the_wait(agent, disco, tmp_path, log_out):
    agent.signal(signal.SIGSTOP)
    call = asyncio.create_task(log_out(agent.socket, tmp_path.name, timeout=0.05))
    await asyncio.wait([call], timeout=0.2)
    agent.signal(signal.SIGCONT)
    await call
    assert len(disco.presence(LOGOUT_TOPIC)[tmp_path.name]) == 1

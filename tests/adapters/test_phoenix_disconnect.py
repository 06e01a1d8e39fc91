"""The caller's side of `disconnect`, with both clients."""

import asyncio
import signal
import subprocess
import sys
import threading

import pytest

from discoagent.adapters.phoenix import disconnect
from discoagent.aio import AsyncDisco
from discoagent.client import Disco
from discoagent.errors import AgentUnavailable, DiscoError, InvalidRequest
from discoagent.phoenix import hub, late_logouts
from discoagent.phoenix.logouts import LOGOUT_TOPIC
from tests.adapters.presence_app import agent, disco  # noqa: F401
from tests.waiting import DEADLINE, until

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


def senders():
    return {it for it in threading.enumerate() if it.name == "discoagent-logouts"}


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
    monkeypatch.setattr(late_logouts, "LATE_SECONDS", 0)
    with pytest.raises(AgentUnavailable, match=r"no\.sock"):
        await log_out(tmp_path / "no.sock", 1, require=require)
    await until(lambda: not senders())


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


async def test_a_successful_call_starts_no_thread(agent, monkeypatch, log_out):
    started = []
    monkeypatch.setattr(late_logouts, "start_thread", lambda *it: started.append(it))
    await log_out(agent.socket, "at once")
    assert not started


async def test_failed_logouts_are_sent_later_once_for_each_id(
    agent, disco, tmp_path, monkeypatch, log_out
):
    monkeypatch.setattr(hub, "AGENT_WAIT_SECONDS", 0.1)
    one, two, stuck = (f"{name} {tmp_path.name}" for name in ("one", "two", "stuck"))
    before = senders()
    for socket, socket_id in [("absent", stuck), ("s", one), ("s", two), ("s", two)]:
        with pytest.raises(AgentUnavailable):
            await log_out(tmp_path / socket, socket_id)
    assert len(senders() - before) == 2

    (tmp_path / "s").symlink_to(agent.socket)
    await until(lambda: len(senders() - before) == 1)
    sent = disco.presence(LOGOUT_TOPIC)
    assert [len(sent.get(it, ())) for it in (one, two, stuck)] == [1, 1, 0]

    (tmp_path / "absent").symlink_to(agent.socket)
    await until(lambda: senders() <= before)
    assert stuck in disco.presence(LOGOUT_TOPIC)


async def test_a_cancelled_logout_is_sent_later(agent, disco, tmp_path):
    async with AsyncDisco(str(tmp_path / "s")) as client:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(disconnect(client, tmp_path.name), 0.1)

    (tmp_path / "s").symlink_to(agent.socket)
    await until(lambda: tmp_path.name in disco.presence(LOGOUT_TOPIC))


async def test_a_logout_that_is_given_up_is_logged(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(late_logouts, "LATE_SECONDS", 0.1)
    late = late_logouts.LateLogouts()
    with pytest.raises(AgentUnavailable), late.retrying(str(tmp_path / "s"), "7", None):
        raise AgentUnavailable("absent")
    await until(lambda: "gave up a logout" in caplog.text)


FORKS_AND_EXITS = """
import contextlib, os, sys, threading
from discoagent import AgentUnavailable, Disco
from discoagent.adapters.phoenix import disconnect
from discoagent.phoenix import hub

hub.AGENT_WAIT_SECONDS = 0.1
absent, agent, name = sys.argv[1:]

def fail(socket_id):
    with contextlib.suppress(AgentUnavailable):
        disconnect(Disco(absent), socket_id)

fail(f"parent {name}")
if os.fork():
    sys.exit()
sys.stdin.readline()
fail(f"child {name}")
os.symlink(agent, absent)
for thread in threading.enumerate():
    if thread.name == "discoagent-logouts":
        thread.join()
"""


def test_a_process_exits_with_logouts_pending_and_its_child_sends_only_its_own(
    agent, disco, tmp_path
):
    name = tmp_path.name
    argv = [sys.executable, "-c", FORKS_AND_EXITS, tmp_path / "s", agent.socket, name]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:
        try:
            assert parent.wait(DEADLINE) == 0
            parent.communicate(b"\n", DEADLINE)  # until the child has ended
        finally:
            parent.kill()
    assert [it for it in disco.presence(LOGOUT_TOPIC) if name in it] == [f"child {name}"]

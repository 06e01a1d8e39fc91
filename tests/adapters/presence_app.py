"""A `PresenceApp` beside a real agent, with an `authorize` that each join controls."""

import asyncio

import pytest

from discoagent.adapters.phoenix import PresenceApp
from discoagent.client import Disco
from discoagent.errors import NoInstance
from tests.agent.harness import scratch_directory, start_agent
from tests.waiting import DEADLINE

SECRET = "the password of the database"
FAILURES = {"plain": ValueError, "ours": NoInstance, "cancelled": asyncio.CancelledError}


async def authorize(scope, topic, payload):
    """Do what the payload says."""
    if "hang" in payload:
        await asyncio.Event().wait()
    if "fail" in payload:
        raise FAILURES[payload["fail"]](SECRET)
    if "key" in payload:
        return payload["key"], payload.get("meta", {})
    return payload.get("verdict", True)


async def on_connect(scope):
    return dict(scope["headers"])[b"user"].decode()


@pytest.fixture(scope="module")
def agent():
    with scratch_directory() as directory, start_agent(directory) as agent:
        yield agent


@pytest.fixture
def disco(agent):
    with Disco(agent.socket, timeout=DEADLINE) as disco:
        yield disco


@pytest.fixture
def app(agent, monkeypatch):
    monkeypatch.setenv("DISCO_SOCKET", agent.socket)
    return PresenceApp(authorize)

"""The channels of a topic share its listener, but the agent's policy decides on each join."""

import asyncio
import signal
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager

import pytest

from discoagent import Disco
from discoagent.adapters.phoenix import PresenceApp
from discoagent.aio import AsyncDisco
from discoagent.errors import InvalidRequest, Refused
from discoagent.phoenix import relays
from tests.adapters.presence_app import authorize
from tests.agent.harness import NO_DOORS, scratch_directory, start_agent
from tests.doors.door import HttpDoor
from tests.doors.presence import presence_socket
from tests.phoenix.sockets import OK, connected, error
from tests.waiting import DEADLINE, until

pytestmark = pytest.mark.thorough

REFUSED = Refused("uid 33 may not listen", kind="policy", field="topics")


@pytest.fixture(scope="module")
def agent():
    with scratch_directory() as directory, start_agent(directory) as agent:
        yield agent


@asynccontextmanager
async def joined(agent, **options):
    """Yield an application, its client of the agent, and a socket that has joined `room`."""
    options.setdefault("timeout", DEADLINE)
    async with AsyncDisco(agent.socket, **options) as disco:
        app = PresenceApp(authorize, disco=disco, broadcasts=True)
        async with connected(app) as first:
            await first.join("room")
            yield app, disco, first


@contextmanager
def stalled(agent):
    agent.signal(signal.SIGSTOP)
    try:
        yield
    finally:
        agent.signal(signal.SIGCONT)


def answering(monkeypatch, refusal, when=None):
    """Let each further listener fail with an error, as soon as an event is set."""

    @asynccontextmanager
    async def listen(*_, **__):
        if when is not None:
            await when.wait()
        raise refusal
        yield

    monkeypatch.setattr(AsyncDisco, "listen", listen)


@pytest.mark.root
async def test_after_a_reload_the_door_refuses_new_joins_and_keeps_its_channels():
    with scratch_directory() as directory:
        file = directory / "agent.toml"
        file.write_text("")
        settings, flags = {"socket_mode": "0666", **NO_DOORS}, ["--config", str(file)]
        with (
            start_agent(directory, settings=settings, arguments=flags) as agent,
            HttpDoor(agent.socket, module="tests.doors.unprivileged") as door,
            Disco(agent.socket) as disco,
        ):
            async with (
                presence_socket.connected(door) as first,
                presence_socket.connected(door) as new,
            ):
                await first.join("room:1", broadcasts=True)
                file.write_text('[policy]\nlisten = { "room:*" = [] }\n')
                disco.reload()

                refused = await new.ask("room:1", "phx_join", {"broadcasts": True})
                assert refused["status"] == "error"
                assert "may not listen on room:1" in refused["response"]["reason"]
                await new.join("room:1")
                disco.broadcast("room:1", "reserved")
                assert await first.message() == ("reserved", {})

                file.write_text("")
                disco.reload()
                await new.join("room:1", broadcasts=True)
                disco.broadcast("room:1", "open")
                await new.message()
                assert new.messages() == [("open", {})]


@pytest.mark.quick
@pytest.mark.parametrize(
    ("refusal", "reply"),
    [(REFUSED, error("policy")), (InvalidRequest("too many", kind="limit", field="topics"), OK)],
    ids=["policy", "limit of listeners"],
)
async def test_only_the_policy_refuses_a_further_join(agent, monkeypatch, refusal, reply):
    monkeypatch.setattr(relays, "PERMISSION_SECONDS", DEADLINE)
    async with joined(agent) as (app, disco, first), connected(app) as new:
        answering(monkeypatch, refusal)

        assert await new.ask("room", "phx_join") == reply
        await disco.broadcast("room", "said")
        assert await first.message() == ("said", {})


async def test_a_stalled_agent_does_not_keep_a_further_join_out(agent, monkeypatch):
    monkeypatch.setattr(relays, "PERMISSION_SECONDS", 0.01)
    async with joined(agent) as (app, disco, _), connected(app) as new:
        with stalled(agent):
            await new.join("room")
        await disco.broadcast("room", "said")

        assert await new.message() == ("said", {})


async def test_a_late_refusal_ends_only_the_channel_that_did_not_wait_for_it(agent, monkeypatch):
    monkeypatch.setattr(relays, "PERMISSION_SECONDS", 0.01)
    async with joined(agent) as (app, disco, first), connected(app) as new:
        answering(monkeypatch, REFUSED, when := asyncio.Event())
        await new.join("room")
        when.set()

        assert await new.read() == ["1", None, "room", "phx_error", {}]
        await disco.broadcast("room", "said")
        assert await first.read() == [None, None, "room", "said", {}]


async def test_a_crowd_asks_together_and_leaves_no_listener(agent, monkeypatch):
    made, listen = [], AsyncDisco.listen

    def recorded(*arguments, **options):
        made.append(listen(*arguments, **options))
        return made[-1]

    async with joined(agent) as (app, _, _), AsyncExitStack() as stack:
        crowd = [await stack.enter_async_context(connected(app)) for _ in range(160)]
        monkeypatch.setattr(AsyncDisco, "listen", recorded)
        await asyncio.gather(*(it.join("room") for it in crowd))

        assert 1 <= len(made) <= len(crowd) // 10
        await until(lambda: all(it.closed for it in made))

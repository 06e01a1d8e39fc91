"""`on_connect` and `disconnect`, against real agents."""

import signal

import pytest

from discoagent.adapters import phoenix
from discoagent.adapters.phoenix import PresenceApp, disconnect
from discoagent.aio import AsyncDisco
from discoagent.client import Disco
from discoagent.errors import AgentUnavailable
from discoagent.phoenix import hub
from discoagent.phoenix.logouts import LOGOUT_TOPIC
from tests.adapters.presence_app import SECRET, agent, app, authorize, disco  # noqa: F401
from tests.agent.harness import Cluster
from tests.agent.test_lost_messages import FAST
from tests.phoenix.sockets import ClosedError, connected, error
from tests.waiting import until

# ruff: noqa: F811 - fixtures


async def on_connect(scope):
    return dict(scope["headers"])[b"user"].decode()


async def test_a_logout_closes_only_earlier_sockets_of_its_id_and_drops_requests(app, disco):
    app = PresenceApp(authorize, on_connect=on_connect)
    async with connected(app, user="7") as own, connected(app, user="8") as other:
        await own.send("room", "phx_join", {"hang": 1})
        await own.send("room", "phx_join", {"key": "late"})
        await own.beat()
        disconnect(disco, 7)
        assert await own.close_code() == 1001
        assert len(own.frames) == 1
        await other.join("room")
        assert other.shown("room") == {}
    async with connected(PresenceApp(authorize, on_connect=on_connect), user="7") as later:
        await later.join("room")


async def test_a_logout_during_on_connect_closes_the_socket(app, disco):
    first = None

    async def slow(scope):
        if first:
            disconnect(disco, "slow")
            await first.close_code()
        return "slow"

    app = PresenceApp(authorize, on_connect=slow)
    async with connected(app) as first, connected(app) as second:
        assert await second.close_code() == 1001


@pytest.mark.parametrize(
    ("payload", "logged"),
    [
        ({"fail": "ours"}, SECRET),
        ({"hang": 1}, "must return within"),
        ({"verdict": ""}, "socket_id"),
    ],
)
async def test_a_failed_on_connect_refuses(app, monkeypatch, caplog, payload, logged):
    monkeypatch.setattr(phoenix, "AUTHORIZE_SECONDS_MAX", 0.01)
    with pytest.raises(ClosedError):
        async with connected(
            PresenceApp(authorize, on_connect=lambda it: authorize(it, "", payload))
        ):
            pass
    assert logged in caplog.text


async def test_the_reserved_topic_is_refused_before_authorize(app):
    async with connected(app) as client:
        assert await client.ask(LOGOUT_TOPIC, "phx_join", {"fail": "plain"}) == error(
            "unauthorized"
        )


def test_disconnect_needs_an_agent_even_without_require(tmp_path, monkeypatch):
    monkeypatch.setattr(hub, "AGENT_WAIT_SECONDS", 0.3)
    with Disco(str(tmp_path / "s"), require=False) as disco, pytest.raises(AgentUnavailable):
        disconnect(disco, 1)


async def test_a_logout_survives_a_restart_and_is_not_repeated_when_its_host_returns():
    with Cluster("a", "b", "c", settings=FAST) as cluster:
        async with AsyncDisco(cluster["b"].socket) as near, AsyncDisco(cluster["c"].socket) as far:
            app = PresenceApp(authorize, on_connect=on_connect, disco=near)
            async with connected(app, user="1") as old:
                cluster["b"].stop()
                await disconnect(far, 1)
                cluster.start("b")
                assert await old.close_code() == 1001
            cluster["c"].process.send_signal(signal.SIGSTOP)
            with Disco(cluster["b"].socket) as probe:
                await until(lambda: not probe.presence(LOGOUT_TOPIC))
            async with connected(app, user="1") as new, connected(app, user="2") as marker:
                cluster["c"].process.send_signal(signal.SIGCONT)
                await disconnect(far, 2)
                await marker.close_code()
                await new.beat()

"""Presence at the HTTP door: queries, and the rules of the door for its WebSocket."""

import asyncio
import base64
import os
import signal

import aiohttp
import pytest

from discoagent.aio import AsyncDisco
from discoagent.model.check import CHECK_HEADER
from tests.agent.harness import scratch_directory
from tests.doors.door import Host, HttpDoor
from tests.doors.presence.presence_socket import connected
from tests.phoenix.sockets import OK, error
from tests.waiting import DEADLINE, until

pytestmark = pytest.mark.thorough


async def track(client, topic, name, key, **meta):
    return await client.ask(topic, "track", {"id": name, "key": key, "meta": meta})


def configured(host, directory, settings):
    (directory / "agent.toml").write_text(f"[http]\n{settings}\n")
    return HttpDoor(host.agent.socket, "--config", str(directory / "agent.toml"))


@pytest.mark.quick
def test_queries(host):
    with host.disco.track("a/b c", "alice", {"n": 1}) as alice:
        assert host.door.ask("/v1/presence").json == [{"topic": "a/b c", "keys": 1, "metas": 1}]
        assert host.door.ask("/v1/presence?topic=a/b%20c").json == {"alice": [alice.meta]}
        assert host.door.ask("/v1/presence?topic=a/b%20c&key=alice").json == {"alice": [alice.meta]}
        assert host.door.ask("/v1/presence?topic=a/b%20c&key=bob").json == {}
    assert host.door.ask("/v1/presence?topic=none").json == {}
    for path in ("presence?topic=", "presence?key=a", "socket/websocket"):
        assert host.door.ask(f"/v1/{path}").json["error"]["kind"] == "invalid"


async def test_a_client_gets_the_plain_ref(host):
    with host.disco.track("refs", "alice") as alice:
        async with connected(host.door) as client:
            await client.join("refs")

        assert client.frames[-1][-1] == {"alice": {"metas": [{"phx_ref": alice.ref}]}}


@pytest.mark.quick
async def test_a_server_tracks_replaces_and_untracks_by_id(host):
    async with connected(host.door) as client, connected(host.door) as other:
        await client.join("ids", key="ignored")
        await other.join("ids")
        assert await track(client, "ids", "1", "alice", n=1) == OK
        assert await track(client, "ids", "2", "bob") == OK
        assert await track(client, "ids", "1", "alice", n=2) == OK
        assert await track(client, "ids", "2", "carol") == OK
        assert await other.ask("ids", "untrack", {"id": "1"}) == OK  # its own id, which it lacks
        await other.sees("ids", {"alice": [{"n": 2}], "carol": [{}]})

        assert await client.ask("ids", "untrack", {"id": "1"}) == OK
        assert list(host.disco.presence("ids")) == ["carol"]
        await client.join("ids")
        await other.sees("ids", {})


@pytest.mark.parametrize(
    ("event", "payload", "reason"),
    [
        ("track", {"key": "a"}, "id: "),
        ("track", {"id": 1, "key": "a"}, "id: "),
        ("track", {"id": "1"}, "key: "),
        ("track", {"id": "1", "key": "b", "meta": {"ref": "x"}}, "meta: "),
        ("track", {"id": "1", "key": "b", "metas": {}}, "'metas': unknown field"),
        ("untrack", {}, "id: "),
        ("update", {}, "event: "),
    ],
)
async def test_an_invalid_request_changes_nothing(host, event, payload, reason):
    async with connected(host.door) as client:
        await client.join("invalid")
        await track(client, "invalid", "1", "a")
        before = host.disco.presence("invalid")

        assert (await client.ask("invalid", event, payload))["response"]["reason"].startswith(
            reason
        )
        assert host.disco.presence("invalid") == before
        await client.ask("invalid", "phx_leave")


@pytest.mark.parametrize(("text", "code"), [("[", 1007), ("x" * 70_000, 1009)], ids=["bad", "big"])
async def test_a_bad_frame_costs_only_its_socket(host, text, code):
    async with connected(host.door) as client, connected(host.door) as other:
        for each, key in ((client, "bad"), (other, "good")):
            await each.join(f"frame:{code}")
            await track(each, f"frame:{code}", "1", key)
        await other.sees(f"frame:{code}", {"bad": [{}], "good": [{}]})
        await client.send_text(text)

        assert await client.close_code() == code
        await other.sees(f"frame:{code}", {"good": [{}]})


async def test_a_frame_that_aiohttp_refuses_is_logged(host):
    with HttpDoor(host.agent.socket) as door:
        async with connected(door) as client:
            await client.send_text("x" * 70_000)
            await client.close_code()
        door.line("closed a presence socket .* 70000 ")


async def test_metas_end_with_a_connection_that_breaks_amid_requests(host):
    async with connected(host.door) as other:
        await other.join("broken")
        async with connected(host.door, timeout=aiohttp.ClientWSTimeout(ws_close=0.001)) as client:
            await client.join("broken")
            refs = [
                await client.send("broken", "track", {"id": str(it), "key": "a"})
                for it in range(200)
            ]
            await client.reply(refs[20])
        while not other.shown("broken"):
            await other.read()
        await other.sees("broken", {})


async def test_limits_of_a_socket(host):
    with HttpDoor(host.agent.socket, module="tests.doors.http.low_limits") as door:
        async with connected(door) as deaf, connected(door) as reader:
            await deaf.join("limits")
            for name in "12":
                assert await track(deaf, "limits", name, "deaf") == OK
            assert await track(deaf, "limits", "3", "deaf") == error(
                "id: a socket may track at most 2 metas"
            )
            await deaf.ask("limits", "untrack", {"id": "2"})
            assert await track(deaf, "limits", "3", "deaf") == OK

            with host.disco.track("limits", "noise") as noise:
                while "deaf" in host.disco.presence("limits"):
                    noise.update({"after": noise.ref, "text": "x" * 4_000})
            await reader.beat()
        door.line("refused a request on a presence socket: id: a socket may track at most 2")
        door.line("that does not read its presence socket")


async def test_a_foreign_origin_is_refused(host):
    with pytest.raises(aiohttp.WSServerHandshakeError, match="403"):
        async with connected(host.door, origin="https://other.example"):
            pass


async def test_the_token_is_a_header_or_the_auth_token(host, tmp_path):
    def offered(token):
        encoded = base64.b64encode(token).decode().rstrip("=")
        return {"protocols": ["phoenix", f"base64url.bearer.phx.{encoded}"]}

    (tmp_path / "token").write_text("a-token")
    with configured(host, tmp_path, f'token_file = "{tmp_path}/token"') as door:
        assert door.ask("/v1/presence").status == 403
        for options in ({}, offered(b"wrong"), {"protocols": ["base64url.bearer.phx.x"]}):
            with pytest.raises(aiohttp.WSServerHandshakeError, match="403"):
                async with connected(door, **options):
                    pass
        async with connected(door, headers={"Authorization": "Bearer a-token"}) as client:
            await client.beat()
        async with connected(door, **offered(b"a-token")) as client:
            assert client.subprotocol == "phoenix"


@pytest.fixture
def socket_for_all(host):
    """Open the agent's socket to everyone, so that the door admits a health check."""
    os.chmod(host.agent.socket, 0o666)
    yield
    os.chmod(host.agent.socket, 0o660)


@pytest.mark.usefixtures("socket_for_all")
async def test_a_read_only_door_and_a_health_check_only_watch(host, tmp_path):
    with configured(host, tmp_path, "write = false") as read_only:
        for door, headers, reason in [
            (read_only, {}, "read-only"),
            (host.door, {CHECK_HEADER: "1"}, "health check"),
        ]:
            async with connected(door, headers=headers) as client:
                await client.join("refused")
                assert reason in (await track(client, "refused", "1", "a"))["response"]["reason"]
                assert host.disco.presence("refused") == {}


async def test_only_a_channel_that_asks_for_broadcasts_gets_them(host):
    async with connected(host.door) as plain, connected(host.door) as client:
        await plain.join("news")
        await client.join("news", broadcasts=True)
        host.disco.broadcast("news", "said", {"n": 1})
        assert await client.read() == [None, None, "news", "said", {"n": 1}]

        assert await client.ask("news", "said") == error("event: 'said' is unknown")
        wrong = await plain.ask("news", "phx_join", {"broadcasts": "yes"})
        assert wrong["response"]["reason"].startswith("broadcasts: ")
        assert plain.messages() == []


@pytest.mark.usefixtures("socket_for_all")
async def test_a_privileged_door_listens_only_for_those_who_may_write(host):
    """Also if another socket has opened the listener."""
    async with (
        connected(host.door) as permitted,
        connected(host.door, headers={CHECK_HEADER: "1"}) as client,
    ):
        await permitted.join("secret", broadcasts=True)
        refused = await client.ask("secret", "phx_join", {"broadcasts": True})

        assert "a privileged door listens only for" in refused["response"]["reason"]
        await client.join("secret", broadcasts=False)


@pytest.mark.parametrize("ending", [signal.SIGTERM, signal.SIGKILL])
async def test_metas_end_with_the_door(host, ending):
    with HttpDoor(host.agent.socket) as door:
        async with connected(door) as client:
            await client.join("ending")
            assert await track(client, "ending", "1", "a") == OK
            door.signal(ending)
            await client.close_code()
        await until(lambda: not host.disco.presence("ending"))

        assert door.code() == (0 if ending == signal.SIGTERM else -ending)


async def test_a_restart_of_the_door_is_a_leave_that_a_grace_period_hides(host):
    async def first_events(watch, count):
        return [(it.kind, it.key) for it in [await anext(watch) for _ in range(count)]]

    async with (
        AsyncDisco(host.agent.socket, timeout=DEADLINE) as disco,
        disco.watch_keys("upgrade") as plain,
        disco.watch_keys("upgrade", grace=2 * DEADLINE) as patient,
    ):
        for watch in (plain, patient):
            assert (await anext(watch)).kind == "synced"
        for run in ("before", "after"):
            with HttpDoor(host.agent.socket) as door:
                async with connected(door) as client:
                    await client.join("upgrade", broadcasts=True)
                    await track(client, "upgrade", "1", "ann")
                    await disco.broadcast("upgrade", run)
                    assert await client.message() == (run, {})  # neither `missed` nor "between"
                    door.signal(signal.SIGTERM)
                    await client.close_code()
                assert door.code() == 0
            await until(lambda: not host.disco.presence("upgrade"))
            await disco.broadcast("upgrade", "between")
        await disco.track("upgrade", "marker")

        assert await first_events(plain, 4) == [("online", "ann"), ("offline", "ann")] * 2
        assert await first_events(patient, 2) == [("online", "ann"), ("online", "marker")]


async def test_a_restart_of_the_agent_causes_no_diff():
    with scratch_directory() as directory, Host(directory) as host:
        async with connected(host.door) as client:
            await client.join("restart")
            await track(client, "restart", "1", "before")
            await client.sees("restart", {"before": [{}]})
            host.stop_agent()
            waiting = await client.send("restart", "track", {"id": "2", "key": "meanwhile"})
            await client.beat()
            await asyncio.to_thread(host.start_agent)

            assert await client.reply(waiting) == OK
            await client.sees("restart", {"before": [{}], "meanwhile": [{}]})
            assert [it["leaves"] for it in client.diffs()] == [{}, {}]

"""Today's `PresenceApp` beside the agents of releases, which have no multiplexed streams."""

import asyncio

import pytest

from discoagent.aio import AsyncDisco
from tests.adapters.test_phoenix_broadcasts import chat
from tests.phoenix.sockets import connected, error
from tests.releases.known import RELEASES, UP_TO_0_4
from tests.releases.running import TODAY, Site
from tests.soak import first_and_last

pytestmark = pytest.mark.releases


async def test_an_agent_of_0_4_serves_only_presence(code_of, caplog):
    with Site() as site:
        (a,) = site.cluster(code_of(RELEASES[4]))
        async with (
            AsyncDisco(a.socket, timeout=30) as disco,
            connected(chat(disco=disco)) as listening,
            connected(chat(disco=disco, broadcasts=False)) as client,
        ):
            assert await listening.ask("room", "phx_join", {"key": "a"}) == error("old-agent")
            await client.join("room", key="b")
            assert await client.ask("room", "say") == error("old-agent")
            await client.sees("room", {"b": [{}]})

    assert "too old to listen: upgrade it" in caplog.text


@pytest.mark.parametrize("release", first_and_last(RELEASES), ids=str)
async def test_each_agent_serves_a_private_topic(code_of, release):
    has_broadcasts = release not in UP_TO_0_4
    with Site() as site:
        (a,) = site.cluster(code_of(release))
        async with (
            AsyncDisco(a.socket, timeout=30) as disco,
            connected(chat(disco=disco, broadcasts=has_broadcasts)) as client,
        ):
            await client.join("user:1")
            await disco.track("user:1", "bob")
            await client.sees("user:1", {"bob": [{}]})
            if has_broadcasts:
                await disco.broadcast("user:1", "mail")
                assert await client.message() == ("mail", {})


async def test_an_upgrade_and_a_rollback_under_a_running_server_lose_nothing(code_of):
    earlier = code_of(next(it for it in RELEASES if it.version == "0.11.0"))
    with Site() as site:
        sender, host = site.cluster(TODAY, earlier)
        sender.ask("track", topic="room", key="ann", lifetime=["static"])
        async with (
            AsyncDisco(host.socket, timeout=30) as disco,
            connected(chat(disco=disco)) as client,
        ):
            topics, expected = ["room"], []
            await client.join("room")
            await client.sees("room", {"ann": [{}]})
            diffs = client.diffs()
            for step, code in enumerate((TODAY, TODAY, earlier, TODAY)):
                topics += [f"idle:{step}", f"used:{step}"]
                for topic in topics[-2:]:
                    await client.join(topic)
                sender.ask("broadcast", topic=topics[-1], event="before")
                expected.append((topics[-1], await client.message()))
                await asyncio.to_thread(host.wait_caught_up)

                await asyncio.to_thread(host.stop)
                for topic in topics:
                    sender.ask("broadcast", topic=topic, event=f"during {step}")
                    expected.append((topic, (f"during {step}", {})))
                await asyncio.to_thread(host.start, code)
                for _ in topics:
                    await client.message()

            assert client.diffs() == diffs
            for topic in topics[1:]:
                await disco.track(topic, "bob")
                await client.sees(topic, {"bob": [{}]})

    pushed = [it for it in client.frames if it[3] != "phx_reply" and "presence" not in it[3]]
    assert sorted((it[2], it[3]) for it in pushed) == sorted((t, m[0]) for t, m in expected)

"""Today's `PresenceApp` beside the agent of a release, which has no broadcasts."""

import pytest

from discoagent.aio import AsyncDisco
from tests.adapters.test_phoenix_broadcasts import chat
from tests.phoenix.sockets import connected, error
from tests.releases.known import RELEASES
from tests.releases.running import Site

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

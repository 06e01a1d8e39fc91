"""`disconnect` across a real partition."""

import asyncio

import pytest

from discoagent.adapters.phoenix import PresenceApp, disconnect
from discoagent.aio import AsyncDisco
from discoagent.phoenix.logouts import LOGOUT_TOPIC
from tests.adapters.presence_app import authorize, on_connect
from tests.lab.cluster import Cluster
from tests.lab.hosts import SOCKET
from tests.phoenix.sockets import connected
from tests.soak import in_soak
from tests.waiting import DEADLINE, until


@pytest.mark.lab
@pytest.mark.parametrize("seconds", [0, in_soak(60)])
async def test_a_healed_partition_delivers_new_logouts_and_repeats_none(seconds):
    """The partition lasts until the caller's host is declared down, and then `seconds` longer."""
    with Cluster(3) as cluster:
        cluster.start()
        caller = cluster[3].disco
        async with AsyncDisco(cluster.lab.path(1, SOCKET)) as disco:
            app = PresenceApp(authorize, disco=disco, on_connect=on_connect, idle=600)
            async with connected(app, user="alice") as old, connected(app, user="bob") as bob:
                await bob.join("room", key="bob")
                disconnect(caller, "alice")
                assert await asyncio.wait_for(old.close_code(), DEADLINE) == 1001

                async with connected(app, user="alice") as new:
                    await new.join("room")
                    cluster.lab.split({1}, {2, 3})
                    disconnect(caller, "bob")
                    await until(lambda: not cluster[1].disco.presence(LOGOUT_TOPIC))
                    await asyncio.sleep(seconds)
                    await bob.beat()

                    cluster.lab.heal()
                    assert await asyncio.wait_for(bob.close_code(), DEADLINE) == 1001
                    assert set(await disco.presence(LOGOUT_TOPIC)) == {"alice", "bob"}
                    await new.sees("room", {})
                    await new.beat()

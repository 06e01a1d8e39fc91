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


@pytest.mark.lab
@pytest.mark.soak
@pytest.mark.timeout(3_700)
@pytest.mark.parametrize("seconds", [320, 3_500])
async def test_a_ban_outlasts_a_long_partition_of_two_hosts(seconds):
    """The stories on virtual time lack TCP, whose retries become rare in a long partition."""
    with Cluster(2) as cluster:
        cluster.start()
        async with AsyncDisco(cluster.lab.path(1, SOCKET)) as disco:
            app = PresenceApp(authorize, disco=disco, on_connect=on_connect, idle=2 * seconds)
            async with connected(app, user="alice") as alice, connected(app, user="bob") as bob:
                cluster.lab.split({1}, {2})
                disconnect(cluster[2].disco, "bob")
                await asyncio.sleep(seconds)
                await bob.beat()

                cluster.lab.heal()
                assert await asyncio.wait_for(bob.close_code(), 5) == 1001
                await alice.beat()

"""A starting DNS door holds queries until it has its first list: resolvers cache a SERVFAIL."""

import asyncio
import socket

import dns.message
import dns.rcode
import pytest

from discoagent import endpoints
from discoagent.aio import AsyncDisco
from discoagent.config.settings import DnsSettings
from discoagent.doors.dns import server
from discoagent.doors.follower import Follower
from tests.agent.harness import scratch_directory, start_agent
from tests.waiting import DEADLINE, until

pytestmark = pytest.mark.parametrize(
    "kind", [socket.SOCK_DGRAM, socket.SOCK_STREAM], ids=["udp", "tcp"]
)
NEVER = 2 * DEADLINE


@pytest.fixture(scope="module")
def agent():
    with scratch_directory() as directory, start_agent(directory) as agent:
        yield agent


async def first_answer(path, kind, follower_type=Follower):
    """Return the code of the answer to a query that arrives before the door contacts its agent."""
    query = dns.message.make_query("a.node.consul", "A")
    is_tcp = kind == socket.SOCK_STREAM
    async with AsyncDisco(path, timeout=NEVER) as disco:
        follower = follower_type(disco, max_stale=300, socket=path)
        async with server.serve(follower, DnsSettings(listen="127.0.0.1:0")) as address:
            with socket.socket(type=kind) as client:
                client.connect(endpoints.parse(address, port_max=65_535))
                client.sendall(query.to_wire(prepend_length=is_tcp))
                client.setblocking(False)
                for _ in range(20):  # turns of the loop, in which a door could answer
                    await asyncio.sleep(0)
                following = asyncio.create_task(follower.run())
                try:
                    answer = await asyncio.get_running_loop().sock_recv(client, 4096)
                finally:
                    following.cancel()
                    await asyncio.wait([following])
    return dns.message.from_wire(answer[2:] if is_tcp else answer).rcode()


async def test_an_early_query_waits_for_the_first_list(agent, kind, monkeypatch):
    monkeypatch.setattr(server, "LOAD_SECONDS", NEVER)

    assert await first_answer(agent.socket, kind) == dns.rcode.NOERROR


class LateList(Follower):
    """Its watch begins after the first status and members have been processed."""

    async def _follow(self):
        await until(lambda: self.members)
        for _ in range(20):  # turns of the loop, in which a door could answer
            await asyncio.sleep(0)
        await super()._follow()


async def test_the_status_of_the_agent_does_not_end_that_wait(agent, kind, monkeypatch):
    monkeypatch.setattr(server, "LOAD_SECONDS", NEVER)

    assert await first_answer(agent.socket, kind, LateList) == dns.rcode.NOERROR


async def test_without_an_agent_it_fails_at_once(tmp_path, kind, monkeypatch):
    monkeypatch.setattr(server, "LOAD_SECONDS", NEVER)

    assert await first_answer(str(tmp_path / "none"), kind) == dns.rcode.SERVFAIL


async def test_beside_a_hanging_agent_it_fails_after_the_wait(tmp_path, kind, monkeypatch):
    monkeypatch.setattr(server, "LOAD_SECONDS", 0.05)
    path = str(tmp_path / "hangs")
    with socket.create_server(path, family=socket.AF_UNIX):
        assert await first_answer(path, kind) == dns.rcode.SERVFAIL

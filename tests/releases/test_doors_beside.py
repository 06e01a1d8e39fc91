"""Logouts, the HTTP door and the containers' door of the previous release, beside today's."""

import signal
import sys

import pytest

from discoagent.adapters.phoenix import PresenceApp, disconnect
from discoagent.aio import AsyncDisco
from discoagent.client import Disco
from tests.adapters.presence_app import authorize, on_connect
from tests.doors.containers.mock_engine import MockEngine
from tests.doors.door import ask
from tests.phoenix.sockets import connected
from tests.processes import Running, isolated
from tests.releases.known import PREVIOUS
from tests.releases.running import TODAY, Site
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.releases

SERVER = """
import asyncio, sys
from discoagent.adapters.phoenix import PresenceApp, disconnect
from discoagent.aio import AsyncDisco
from tests.adapters.presence_app import authorize, on_connect
from tests.phoenix.sockets import connected

async def main():
    async with AsyncDisco(sys.argv[1], timeout=30) as disco:
        app = PresenceApp(authorize, on_connect=on_connect, disco=disco)
        async with connected(app, user="there") as tab:
            await disconnect(disco, "here")
            print("closed with", await tab.close_code(), flush=True)

asyncio.run(main())
"""


async def test_logouts_work_in_both_directions(code_of):
    earlier = code_of(PREVIOUS)
    with Site() as site:
        new, old = site.cluster(TODAY, earlier)
        async with AsyncDisco(new.socket, timeout=DEADLINE) as disco:
            app = PresenceApp(authorize, on_connect=on_connect, disco=disco)
            async with connected(app, user="here") as tab:
                argv = [sys.executable, "-P", "-c", SERVER, old.socket]
                server = site.enter_context(Running(argv, earlier.environment))
                assert await tab.close_code() == 1001
                await disconnect(disco, "there")
                server.line("^closed with 1001$")
                assert server.code() == 0


@pytest.mark.parametrize("older", ["door", "agent"])
def test_a_silent_client_of_the_http_door_is_removed(code_of, older):
    of_door, of_agent = (code_of(PREVIOUS) if it == older else TODAY for it in ("door", "agent"))
    with Site() as site:
        host = site.host("a").start(of_agent)
        port = host.door(of_door, "discoagent-http")
        body = {"ttl": "1h", "checks": ["ttl:100ms,initial=passing,deregister_after=100ms"]}
        assert ask(port, "/v1/instances/web/1", "PUT", body).status == 200
        wait_until(lambda: not host.names())
        assert ask(port, "/v1/agent/service/deregister/1", "PUT").status == 404


@pytest.mark.root
def test_a_containers_maintenance_moves_to_root_at_the_upgrade(code_of):
    earlier = code_of(PREVIOUS)

    def start_door(code):
        flags = ["--socket", host.socket, "--engine", f"unix://{engine.path}"]
        argv = [
            *code.command("discoagent-containers"),
            *isolated(*flags, "--listen", "127.0.0.1:0"),
        ]
        door = site.enter_context(Running(argv, code.environment))
        door.line("^ready ")
        return door

    def shows(uid, state):
        pid = engine.containers["box"]["State"]["Pid"]
        with Disco(host.socket, timeout=DEADLINE) as disco:
            wait_until(
                lambda: (
                    [(it.lifetime.pid, it.owner.uid, it.state) for it in disco.list(all=True)]
                    == [(pid, uid, state)]
                )
            )

    def restart_with(door, of_agent, of_door):
        door.signal(signal.SIGTERM)
        assert door.code() == 0
        host.stop()
        host.start(of_agent)
        return start_door(of_door)

    with Site() as site, MockEngine(site.directory / "engine") as engine:
        host = site.host("a").start(earlier)
        engine.run("box", {"SERVICE_NAME": "web"}, user=4_243)
        door = start_door(earlier)
        shows(4_243, "passing")
        host.ask("maint", id="web/box", on=True)

        for of_agent, of_door in ((earlier, TODAY), (TODAY, earlier)):
            door = restart_with(door, of_agent, of_door)
            shows(4_243, "maint")
        door = restart_with(door, TODAY, TODAY)
        shows(0, "maint")
        engine.restart("box")
        shows(0, "maint")
        restart_with(door, earlier, earlier)
        shows(0, "maint")

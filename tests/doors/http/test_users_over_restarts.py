"""Ordinary users at a door with a user of its own, while the agent restarts."""

import os
import shutil
from contextlib import ExitStack

import aiohttp
import pytest

from discoagent.client import Disco
from tests.agent.harness import scratch_directory, start_agent
from tests.agent.users import OWNER, STRANGER
from tests.doors.door import HttpDoor
from tests.doors.other_users import sent, sockets_of
from tests.doors.unprivileged import DOOR
from tests.phoenix.sockets import OK, Client
from tests.waiting import DEADLINE, wait_until

pytestmark = [pytest.mark.thorough, pytest.mark.root]

SERVICE = "/v1/agent/service"
CHECK = "/v1/agent/check"
MAINTENANCE = ("PUT", "/v1/agent/maintenance?enable=true", None)
REGISTRATIONS = [
    ("PUT", f"{SERVICE}/register", {"Name": "new"}),
    ("PUT", "/v1/instances/leased/one", {"ttl": "1h"}),
]
OF_ANYONE = [
    *REGISTRATIONS,
    ("POST", "/v1/broadcast", {"topic": "cache", "event": "flush"}),
    ("GET", "/v1/listen?topic=cache", None),
]
OF_THE_OWNER = [
    ("PUT", f"{SERVICE}/deregister/ending", None),
    ("PUT", "/v1/agent/check/pass/service:checked", None),
]


class Site(ExitStack):
    """An agent of root and a door, which waits for it for `patience` seconds."""

    def __init__(self, patience=600):
        super().__init__()
        self._directory = self.enter_context(scratch_directory())
        self.start_agent()
        self.door = self.enter_context(
            HttpDoor(
                self.agent.socket,
                module="tests.doors.unprivileged",
                variables={"RESTART_SECONDS": str(patience)},
            )
        )

    def start_agent(self, **options):
        started = start_agent(self._directory, settings={"socket_mode": "0666"}, **options)
        self.agent = self.enter_context(started)

    def start_agent_as_the_door(self):
        shutil.rmtree(self.agent.state)
        os.chown(self._directory, DOOR, DOOR)
        self.start_agent(program="tests.doors.http.agent_of_the_door")

    def send(self, uid, *requests):
        """Send requests as a user; return a function that waits for their statuses."""
        connections = [self.enter_context(sent(uid, self.door.port, *it)) for it in requests]
        assert self.door.ask("/v1/services").status == 200  # so the door has read them
        return lambda: [self.enter_context(it.getresponse()).status for it in connections]

    def register_two(self):
        for body in ({"Name": "ending"}, {"Name": "checked", "Check": {"TTL": "1h"}}):
            assert self.send(OWNER, ("PUT", f"{SERVICE}/register", body))() == [200]

    def states(self):
        with Disco(self.agent.socket, timeout=DEADLINE) as disco:
            return {it.service: it.state for it in disco.list(all=True)}


@pytest.mark.quick
def test_their_requests_wait_and_the_owners_still_count():
    with Site() as site:
        site.register_two()
        site.agent.stop()
        statuses = site.send(OWNER, *OF_ANYONE, *OF_THE_OWNER)
        of_stranger = site.send(STRANGER, ("PUT", f"{SERVICE}/deregister/checked", None))
        site.start_agent()

        assert statuses() == [200, 200, 204, 200, 200, 200]
        assert of_stranger() == [403]
        assert site.states() == dict.fromkeys(("checked", "leased", "new"), "passing")
        wait_until(lambda: "deregister/checked" in str(site.agent.findings()))
        assert "privileged" not in str(site.agent.findings())


def test_changes_of_the_node_wait():
    with Site() as site:
        site.agent.stop()
        site.start_agent_as_the_door()  # which may then change the node
        for name in ("disk", "ending"):
            body = {"Name": name, "TTL": "1h"}
            assert site.send(0, ("PUT", f"{CHECK}/register", body))() == [200]
        site.agent.stop()
        statuses = site.send(
            0,
            MAINTENANCE,
            ("PUT", f"{CHECK}/register", {"Name": "new", "TTL": "1h"}),
            ("PUT", f"{CHECK}/pass/disk", None),
            ("PUT", f"{CHECK}/deregister/ending", None),
            ("PUT", f"{CHECK}/deregister/unknown", None),
        )
        site.start_agent(program="tests.doors.http.agent_of_the_door")

        assert statuses() == [200] * 5
        with Disco(site.agent.socket, timeout=DEADLINE) as disco:
            [node] = disco.members()
        assert node.maint is not None
        assert {it["id"] for it in node.checks} == {"disk", "new"}


def test_an_agent_that_stays_away_and_a_door_that_has_seen_no_change():
    with Site(patience=0.2) as site:
        site.agent.stop()

        assert site.send(OWNER, *OF_ANYONE)() == [503] * len(OF_ANYONE)
        assert site.send(0, MAINTENANCE)() == [503]


def test_a_door_that_the_next_agent_makes_privileged():
    with Site() as site:
        site.register_two()
        site.agent.stop()
        statuses = site.send(OWNER, *OF_ANYONE, *OF_THE_OWNER)
        site.start_agent_as_the_door()

        assert statuses() == [403] * len(OF_ANYONE + OF_THE_OWNER)
        assert site.states() == {}
        site.agent.stop()
        assert site.send(OWNER, *REGISTRATIONS)() == [403, 403]


@pytest.mark.parametrize("privileged", [False, True])
async def test_a_presence_socket(privileged):
    with Site() as site:
        url = f"http://127.0.0.1:{site.door.port}/v1/socket/websocket?vsn=2.0.0"
        async with aiohttp.ClientSession() as session:
            with sockets_of(OWNER):
                socket = await session.ws_connect(url)
            client = Client(socket.send_str, socket.receive_str)
            await client.join("room")
            site.agent.stop()
            refs = [
                await client.send("room", "track", {"id": "1", "key": "alice"}),
                await client.send("news", "phx_join", {"broadcasts": True}),
            ]
            await client.beat()  # so the door has read them
            (site.start_agent_as_the_door if privileged else site.start_agent)()

            for reply in [await client.reply(it) for it in refs]:
                assert ("privileged" in str(reply)) if privileged else reply == OK

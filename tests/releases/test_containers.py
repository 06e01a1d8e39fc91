"""`discoagent-containers` beside an agent up to 0.2.0, whose checks have no ids."""

import socket

import pytest

from tests.agent.harness import Raw
from tests.doors.containers.door import QUICK, ContainersDoor
from tests.doors.containers.mock_engine import MockEngine
from tests.releases.known import UP_TO_0_2
from tests.releases.running import TODAY, Site
from tests.waiting import wait_until

pytestmark = pytest.mark.releases


@pytest.mark.parametrize("release", UP_TO_0_2[1:], ids=str)
def test_containers_are_registered_with_a_release(code_of, release):
    with Site() as site:
        host = site.host("a").start(code_of(release))
        port = site.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1]
        engine = site.enter_context(MockEngine(site.directory / "engine"))
        labels = {"SERVICE_NAME": "web", "SERVICE_CHECK_HTTP": "/"}
        engine.run("box", labels, ports={"80/tcp": [f"127.0.0.1:{port}"]})
        door = site.enter_context(ContainersDoor(host.socket, engine.path, module=QUICK))

        def checks():
            with Raw(host.socket) as raw:
                return [(each["kind"], each["state"]) for it in raw.list() for each in it.checks]

        wait_until(lambda: checks() == [("ttl", "passing"), ("tcp", "passing")])
        door.line("container box: SERVICE_CHECK_HTTP needs an agent of 0.3.0")
        for status, state in [("paused", "critical"), ("running", "passing")] * 5:  # flapping
            engine.change("box", Status=status)
            wait_until(lambda state=state: checks()[:1] == [("ttl", state)])
        host.stop()
        host.start(TODAY)
        engine.change("box", Status="paused")
        wait_until(lambda: checks()[:1] == [("ttl", "critical")])

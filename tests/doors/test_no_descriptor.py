"""Without a free descriptor no module can be imported, also not by the standard library."""

import http.client
import socket
from contextlib import closing

import pytest

from tests.agent.harness import scratch_directory, start_agent
from tests.agent.test_no_descriptor import no_descriptor_left
from tests.doors.door import HttpDoor
from tests.waiting import DEADLINE

pytestmark = pytest.mark.thorough


@pytest.fixture
def door():
    """A door that is not forked from a process that has loaded more."""
    with (
        scratch_directory() as directory,
        start_agent(directory) as agent,
        HttpDoor(agent.socket, module="discoagent.doors.http.__main__") as door,
    ):
        yield door


def test_the_http_door_answers_again_later(door):
    door.expect_traceback()
    with no_descriptor_left(door.process), socket.create_connection(("127.0.0.1", door.port)):
        door.line("Too many open files")

    assert door.ask("/v1/services").status == 200


def test_a_mistyped_filter_is_still_refused_as_such(door):
    with closing(http.client.HTTPConnection("127.0.0.1", door.port, timeout=DEADLINE)) as client:
        client.request("GET", "/v1/instances")
        client.getresponse().read()
        with no_descriptor_left(door.process):
            client.request("GET", "/v1/instances?filter=prot==80")
            answer = client.getresponse()

            assert (answer.status, b"no such field" in answer.read()) == (400, True)

"""An agent and its xDS door, which the tests of a file share."""

import pytest

from discoagent import Disco
from tests.agent.harness import scratch_directory, start_agent
from tests.doors.xds.door import XdsDoor
from tests.waiting import DEADLINE


@pytest.fixture(scope="module")
def agent():
    with scratch_directory() as directory, start_agent(directory) as agent:
        yield agent


@pytest.fixture(scope="module")
def door(agent):
    with XdsDoor(agent.socket) as door:
        yield door.ready()
        door.stop()


@pytest.fixture
def disco(agent):
    with Disco(agent.socket, timeout=DEADLINE) as disco:
        yield disco


@pytest.fixture
def ads(door):
    with door.client() as ads:
        yield ads

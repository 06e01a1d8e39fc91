"""An agent that may open few files: idle connections of strangers neither end nor silence it."""

import os
import select
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager

import pytest
import zmq

from discoagent.endpoints import parse
from discoagent.mesh.quotas import FILES_PER_PEER
from discoagent.model.cluster_key import ClusterKey, write_new
from tests.agent.harness import AgentProcess, scratch_directory, start_agent
from tests.agent.programs.few_files import FILES
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

CONNECTIONS = 330
FREE_FILES = 8  # enough for registrations


def local(agent: AgentProcess) -> socket.socket:
    """Connect to the local socket."""
    end = socket.socket(socket.AF_UNIX)
    try:
        end.connect(agent.socket)
    except OSError:
        end.close()
        raise
    return end


def mesh(agent: AgentProcess) -> socket.socket:
    """Connect to the port for questions."""
    return socket.create_connection(parse(agent.bind), timeout=10)


def heartbeats(agent: AgentProcess) -> socket.socket:
    """Connect to the port for heartbeats."""
    host, port = parse(agent.bind)
    return socket.create_connection((host, port + 1), timeout=10)


Connect = Callable[[AgentProcess], socket.socket]


@contextmanager
def crowded(agent: AgentProcess, connect: Connect) -> Iterator[list[socket.socket]]:
    """Open many connections that send nothing."""
    with ExitStack() as idle:
        yield [idle.enter_context(connect(agent)) for _ in range(CONNECTIONS)]


def has_closed_the_excess(agent: AgentProcess, idle: list[socket.socket]) -> bool:
    """Return if the agent has ended the connections over its quota, and has files free again."""
    ended = select.poll()
    for it in idle:
        ended.register(it, select.POLLRDHUP)
    return (
        len(idle) - len(ended.poll(0)) <= FILES // FILES_PER_PEER
        and len(os.listdir(f"/proc/{agent.pid}/fd")) <= FILES - FREE_FILES
    )


def is_served(agent: AgentProcess) -> bool:
    """Return if a new client of the local socket gets an answer, and is not turned away."""
    with agent.raw() as asker, asker.socket.get_monitor_socket(zmq.EVENT_DISCONNECTED) as ended:
        try:
            number = asker.send("status")  # it is lost with a connection that the agent closes
            zmq.select([asker.socket, ended], [], [], DEADLINE)
            return bool(asker.socket.poll(0)) and asker.receive()[:2] == [number, 0]
        finally:
            asker.socket.disable_monitor()


@pytest.mark.parametrize(
    ("connect", "keyed"),
    [
        pytest.param(local, False, id="local"),
        pytest.param(mesh, False, id="mesh"),
        pytest.param(mesh, True, id="mesh with a key"),
        pytest.param(heartbeats, False, id="heartbeats"),
        pytest.param(heartbeats, True, id="heartbeats with a key"),
    ],
)
def test_idle_connections(connect: Connect, keyed: bool) -> None:
    """Open connections are served all the while; new ones too, unless that user has too many.

    libzmq accepts TCP connections in a thread of its own, and may take every descriptor until the
    agent has closed the excess. A registration reads /proc, so it may fail during that time.
    """
    with ExitStack() as stack:
        directory = stack.enter_context(scratch_directory())
        write_new(directory / "key", ClusterKey(b"k" * 32))
        flags = ["--key-file", str(directory / "key")] if keyed else []
        program = "tests.agent.programs.few_files"
        agent = stack.enter_context(start_agent(directory, arguments=flags, program=program))
        asker = stack.enter_context(agent.raw())
        asker.register("web", port=80)
        with crowded(agent, connect) as idle:
            assert len(asker.list("web")) == 1
            assert wait_until(lambda: connect is local or has_closed_the_excess(agent, idle))
            for number in range(50):
                asker.register("web", port=81 + number)
            assert len(asker.list("web")) == 51
            agent.logged("the maximum for one ")
            assert wait_until(lambda: connect is local or is_served(agent))
        assert wait_until(lambda: is_served(agent))
        assert agent.stop() == 0

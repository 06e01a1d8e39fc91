"""A message without an end costs a real agent bounded memory, on each socket that it reads."""

import contextlib
import resource
import select
import socket
import time

import pytest
import zmq

from discoagent import endpoints
from discoagent.mesh.curve import NodeKey, dial
from discoagent.mesh.listeners import Listeners
from discoagent.model.cluster_key import ClusterKey, write_new
from tests.agent.harness import scratch_directory, start_agent
from tests.mesh.peers import greet, part, raw
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

MIB = 2**20
ROOM = 512 * MIB  # of address space, beyond what the idle agent has
KEY = ClusterKey(b"k" * 32)


@contextlib.contextmanager
def limited_agent(**options):
    with scratch_directory() as directory, start_agent(directory, **options) as agent:
        with open(f"/proc/{agent.pid}/statm") as statm:
            most = int(statm.read().split()[0]) * resource.getpagesize() + ROOM
        resource.prlimit(agent.pid, resource.RLIMIT_AS, (most, most))
        yield agent


def accept_zeromq(listener):
    """Return the first connection that greets. The agent also dials its seed, and sends nothing."""
    listener.settimeout(DEADLINE)
    while True:
        end, _ = listener.accept()
        end.settimeout(DEADLINE)
        with contextlib.suppress(ConnectionError):
            if end.recv(1, socket.MSG_PEEK):
                return end
        end.close()


def is_cut_off(end, piece, bytes_a_second):
    """Send the piece again and again at this rate, for five seconds at most."""
    try:
        for _ in range(5 * bytes_a_second // len(piece)):
            end.sendall(piece)
            time.sleep(len(piece) / bytes_a_second)
    except ConnectionError:
        return True
    return False


def assert_reported(agent, role):
    agent.logged("closed a connection with 127.0.0.1, which sends a message without an end")
    wait_until(lambda: agent.status()["counters"].get(f"mesh.{role}.unfinished"))


@pytest.mark.parametrize(
    ("role", "size", "rate"),
    [("router", 4000, 20), ("router", 0, 4), ("dealer", 4000, 20), ("sub", 4000, 20)],
)
def test_parts_without_a_last_one(role, size, rate):
    with contextlib.ExitStack() as stack:
        seed = stack.enter_context(
            contextlib.closing(Listeners(endpoints.Endpoint("127.0.0.1", 0)))
        )
        agent = stack.enter_context(limited_agent(join=[str(seed.bound)]))
        if role == "router":
            end = socket.create_connection(endpoints.parse(agent.bind))
        else:
            end = accept_zeromq(seed.router if role == "dealer" else seed.publisher)
        stack.enter_context(end)
        greet(end, {"router": b"DEALER", "dealer": b"ROUTER", "sub": b"PUB"}[role])
        one = part(bytes(size), more=True)

        assert is_cut_off(end, one * (MIB // 4 // len(one)), rate * MIB)
        assert_reported(agent, role)


def test_parts_with_the_cluster_key():
    """libzmq sends only whole messages, so a relay withholds the end."""
    with contextlib.ExitStack() as stack:
        directory = stack.enter_context(scratch_directory())
        write_new(directory / "key", KEY)
        agent = stack.enter_context(limited_agent(arguments=["--key-file", str(directory / "key")]))
        relay = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        dealer = stack.enter_context(raw(zmq.DEALER))
        dial(dealer, KEY, NodeKey.new())
        dealer.connect("tcp://{}:{}".format(*relay.getsockname()))
        dealer.send_multipart([bytes(MIB)] * 20, copy=False)
        near = stack.enter_context(relay.accept()[0])
        far = stack.enter_context(socket.create_connection(endpoints.parse(agent.bind)))
        passed = 0
        with contextlib.suppress(ConnectionError):
            while passed < 10 * MIB:
                for end in select.select([near, far], [], [], DEADLINE)[0]:
                    data = end.recv(MIB)
                    (far if end is near else near).sendall(data)
                    passed += len(data)

        assert_reported(agent, "router")

"""What subscribers can cost a whole agent."""

import contextlib

import pytest
import zmq

from discoagent.mesh.curve import NodeKey, dial
from discoagent.model.cluster_key import ClusterKey, write_new
from tests.agent.harness import scratch_directory, start_agent
from tests.mesh.peers import raw
from tests.waiting import DEADLINE, wait_until

KEY = ClusterKey(b"k" * 32)


@pytest.mark.parametrize("key", [None, KEY], ids=["insecure", "keyed"])
def test_a_flood_of_subscriptions(key):
    """2 MB of distinct ones, even from a host that has the key, would be a tree of 90 MB."""
    with contextlib.ExitStack() as stack:
        directory = stack.enter_context(scratch_directory())
        write_new(directory / "key", KEY)
        flags = ["--key-file", str(directory / "key")] if key else []
        quick = {"timing.heartbeat_interval": "200ms"}
        agent = stack.enter_context(start_agent(directory, arguments=flags, settings=quick))
        host, _, port = agent.bind.rpartition(":")
        before = agent.peak_kb
        flooder = stack.enter_context(raw(zmq.XSUB))
        flooder.set_hwm(0)
        dial(flooder, key, NodeKey.new())
        for number in range(5_000):  # sent with each new connection
            flooder.send(b"\1" + f"{number:<400}".encode())
        flooder.connect(f"tcp://{host}:{int(port) + 1}")

        honest = stack.enter_context(raw(zmq.SUB))
        dial(honest, key, NodeKey.new())
        honest.subscribe(b"")
        honest.connect(f"tcp://{host}:{int(port) + 1}")
        assert honest.poll(int(DEADLINE * 1000))

        print(f"{agent.peak_kb - before} KiB more")
        assert agent.peak_kb - before < 20 * 1024
        wait_until(lambda: "mesh.pub.flood" in agent.status()["counters"])

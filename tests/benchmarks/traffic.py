"""The bytes that a node sends, by the size of its cluster, in the simulator.

The cluster is at rest, with ten services on each node. A broadcast counts once for each
receiver. The overhead of TCP, ZeroMQ and encryption is left out, and so is a heartbeat's topic.
A heartbeat has the same size in any cluster, so the traffic is linear in the number of peers.
"""

from dataclasses import replace

from discoagent.sim import Profile, World
from discoagent.sim.chaos import Chaos
from tests.benchmarks.kit.report import row, title

SIZES = (10, 30, 100, 300)
SECONDS = 10


def main(*, sizes: tuple[int, ...] = SIZES) -> None:
    """Simulate each size, and print its traffic."""
    title("traffic: what a simulated node sends")
    for nodes in sizes:
        row(f"{nodes} nodes", f"{bytes_per_second(nodes) / 1000:.1f} kB/s")


def bytes_per_second(nodes: int) -> float:
    """Return what a node sends once all services are registered."""
    profile = Profile.asked(nodes=nodes, services=10, seconds=SECONDS, churn=0)
    world = World(1, replace(profile, preconnected=True, seconds=0.0))
    Chaos(world).run()
    before = world.network.bytes
    world.run(SECONDS)
    return (world.network.bytes - before) / nodes / SECONDS

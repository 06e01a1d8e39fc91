"""The cost of a cluster key: agents that have one, beside the same without.

The latency from a registration to a watcher on another agent, in turns; then idle agents, and the
CPU time of connections and of messages to many peers, both ends included. Also the same
latency while a hostile node of the cluster sends 10,000 changes a second, or opens connections.

Beside the hostile node an agent takes most of a core, so that ratio follows the machine's speed.
"""

import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from socket import create_connection
from statistics import median

import zmq

from discoagent.endpoints import parse
from discoagent.mesh.curve import NodeKey, dial, serve
from discoagent.model.cluster_key import ClusterKey
from tests.agent.harness import Cluster
from tests.agent.keyed import KEY, KeyedCluster
from tests.benchmarks.kit.processes import ROOT, load_of, resident
from tests.benchmarks.kit.report import at_most, row, times, title
from tests.benchmarks.kit.swarm import address, peers_possible
from tests.benchmarks.propagation import measured, through_agents

ROUNDS, SAMPLES = 5, 100
IDLE_SECONDS = 20.0
PEERS, MESSAGES = 500, 200
MUTE, IDLE = 8, 12  # connections from each of as many addresses
FRAME = b"x" * 300


def main(
    *,
    rounds: int = ROUNDS,
    samples: int = SAMPLES,
    idle_seconds: float = IDLE_SECONDS,
    peers: int = PEERS,
) -> None:
    """Measure, and print each figure beside that without a key."""
    title("encryption: three agents with a cluster key, beside three without")
    with Cluster("a", "b", "c") as plain, KeyedCluster("a", "b", "c") as keyed:
        with through_agents(keyed) as way, through_agents(plain) as floor:
            pair = measured(way, floor, rounds, samples)
            times("register on a -> watcher on b", pair, at_most("p50", pair.ratio, 1.15, "x"))
        _idle(keyed, plain, idle_seconds)
        with through_agents(keyed) as way, through_agents(plain) as floor, spammer(keyed):
            pair = measured(way, floor, rounds, samples)
            times("beside 10,000 changes a second", pair, at_most("p50", pair.ratio, 2, "x"))
        with through_agents(keyed) as way, through_agents(plain) as floor, _siege(keyed, peers):
            pair = measured(way, floor, rounds, samples)
            what = f"beside {MUTE * peers:,} mute, {IDLE * peers:,} idle connections"
            times(what, pair, at_most("p50", pair.ratio, 2, "x"))
    _sockets(peers, rounds)


@contextmanager
def _siege(cluster: Cluster, hosts: int) -> Iterator[None]:
    """Hold connections of many addresses to agent b: mute ones, and idle ones that have the key."""
    peers_possible()  # raises the limit of file descriptors
    host, port = parse(cluster["b"].bind)
    with zmq.Context() as context, ExitStack() as stack:
        for source in map(address, range(1, hosts + 1)):
            for _ in range(MUTE):
                stack.enter_context(create_connection((host, port), source_address=(source, 0)))
        for _ in range(IDLE):
            dealer = stack.enter_context(context.socket(zmq.DEALER))
            dealer.set(zmq.RECONNECT_IVL, -1)  # the agent closes those beyond its quota
            dial(dealer, KEY, NodeKey.new())
            for source in map(address, range(1, hosts + 1)):
                dealer.connect(f"tcp://{source}:0;{host}:{port}")
        yield


def _idle(keyed: Cluster, plain: Cluster, seconds: float) -> None:
    pids = [[agent.pid for agent in each.agents.values()] for each in (keyed, plain)]
    busy = [load_of(each, seconds) / len(each) for each in pids]
    memory = [sum(map(resident, each)) / len(each) / 2**20 for each in pids]
    for what, unit, (figure, floor) in (
        ("idle, share of a core", "%", busy),
        ("idle, memory", " MiB", memory),
    ):
        ratio = figure / max(floor, 0.001)
        goal = at_most("ratio", ratio, 1.1)
        row(what, f"{figure:.2f}{unit}", f"{floor:.2f}{unit}", goal, ratio=ratio)


@contextmanager
def spammer(cluster: Cluster) -> Iterator[None]:
    """Run a hostile node that floods agent b, which has the watcher."""
    command = [sys.executable, "-m", "tests.benchmarks.kit.spammer", cluster["b"].bind, "b"]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"sending\n", "the hostile node did not start"
        try:
            yield
            assert process.poll() is None, "the hostile node has ended too early"
        finally:
            process.kill()


def _sockets(peers: int, rounds: int) -> None:
    """Compare bare sockets of one process, so that its time is that of both ends."""
    taken = [(*_bare(KEY, peers), *_bare(None, peers)) for _ in range(rounds)]
    connect, message, plain_connect, plain_message = map(median, zip(*taken, strict=True))
    row(
        f"a connection, of {peers}, both ends",
        f"{connect:.2f} ms",
        f"{plain_connect:.2f} ms",
        at_most("CPU", connect, 3, " ms"),
        ratio=connect / plain_connect,
    )
    ratio = message / plain_message
    goal = at_most("ratio", ratio, 1.4)
    what = f"a message to {peers} peers, both ends"
    row(what, f"{message:.2f} ms", f"{plain_message:.2f} ms", goal, ratio=ratio)


def _bare(key: ClusterKey | None, peers: int) -> tuple[float, float]:
    """Return the milliseconds of CPU for a connection, and for a message to all peers."""
    node = NodeKey.new()
    with zmq.Context() as context:
        context.set(zmq.MAX_SOCKETS, peers + 16)
        router = context.socket(zmq.ROUTER)
        serve(router, key)
        if key is not None:
            router.set(zmq.ZAP_ENFORCE_DOMAIN, 0)
        router.set(zmq.RCVHWM, 0)
        port = router.bind_to_random_port("tcp://127.0.0.1")
        began = time.process_time()
        dealers = []
        for _ in range(peers):
            dealer = context.socket(zmq.DEALER)
            dial(dealer, key, node)
            dealer.connect(f"tcp://127.0.0.1:{port}")
            dealer.send(FRAME)
            dealers.append(dealer)
        for _ in dealers:
            router.recv_multipart()
        connected = time.process_time()
        for _ in range(MESSAGES):
            for dealer in dealers:
                dealer.send(FRAME)
            for _ in dealers:
                router.recv_multipart()
        ended = time.process_time()
        for socket in (router, *dealers):
            socket.close(0)
    return (connected - began) * 1000 / peers, (ended - connected) * 1000 / MESSAGES

"""The cost of the guard: a turn among many peers, a pause of many instances, and the flags.

A stall is the CPU time of the agent's event loop while one `ping` waits. It covers the whole
request, until its answer. The simulator counts the flags of hosts that all begin at one moment.

The turn has one agent among 1,000 synthetic peers, all of which it must read. The pause selects a
node with 20,000 instances; its rows include the list, the end of the pause, and both agents.
A stall may have another cause than the guard, such as a garbage collection.
"""

import time
from functools import partial

from discoagent.core.guard import Demand
from discoagent.core.traffic import Selector
from discoagent.sim import Profile, World
from tests.agent.harness import Cluster
from tests.agent.keyed import KeyedCluster
from tests.benchmarks.kit.load import Bare, done, record, request, until_held
from tests.benchmarks.kit.processes import ran
from tests.benchmarks.kit.programs import program
from tests.benchmarks.kit.report import at_most, row, title
from tests.benchmarks.kit.stall_meter import stall_meter
from tests.benchmarks.kit.swarm import peers_possible
from tests.waiting import wait_until

STALL_MS_MAX, FLAGS_MAX = 50, 3
PATIENCE = 300.0  # seconds
LARGE_SERVICES, SMALL_SIZE = 4, 4
TURNS = 10  # that are simulated
RETRY_SECONDS = 0.5, 1.0  # as in the client


def main(peers=1_000, instances=20_000, hosts=50, seconds=5.0):
    """Measure, and print each figure."""
    title("turns: the guard of turns and pauses")
    _turn_among_peers(min(peers, peers_possible()), seconds)
    for services in (LARGE_SERVICES, instances // SMALL_SIZE):
        _pause_of_node(instances, services)
    _flags(hosts)


def _stall_row(label, stall):
    row(label, f"{stall:.0f} ms", "-", at_most("stall", stall, STALL_MS_MAX, " ms"))


def _turn_among_peers(peers, seconds):
    """The floor needs the instance of each peer, so all of them must be read."""
    with program("web_swarm", "test", peers) as others, KeyedCluster() as cluster:
        agent = cluster.start("a", join=[others.greeting])
        wait_until(lambda: agent.status()["instances"]["total"] == peers, PATIENCE)
        time.sleep(2 * seconds)  # until it has settled, and all peers have connected
        with agent.raw() as client, stall_meter(agent) as longest:
            client.ask("register", service="web", port=80)

            def waiting(floor):
                return client.ask("take-turn", keep={"web": floor})["waiting"]

            assert waiting(peers + 1)
            _stall_row(f"a refused attempt among {peers:,} peers: stall", longest())
            before = ran(agent.pid)
            wait_until(lambda: not waiting(peers), PATIENCE)
            row(f"a turn among {peers:,} peers: CPU time", f"{ran(agent.pid) - before:.2f} s")
            _stall_row("its longest stall", longest())


def _register(agent, count, services):
    numbers = range(count)
    frames = [request(it, "register", **record(it, f"s{it % services}")) for it in numbers]
    with Bare(agent.socket) as client:
        for answer in client.pipeline(frames):
            done(answer)


def _pause_of_node(instances, services):
    """One node has the instances. The other has one more of each service, and asks first."""
    with Cluster("owner", "other") as cluster:
        owner, other = cluster["owner"], cluster["other"]
        _register(owner, instances, services)
        _register(other, services, services)
        until_held([owner, other], instances + services)
        with stall_meter(owner) as at_owner, stall_meter(other) as at_other:
            for name in ("other", "owner"):
                with cluster[name].raw() as client:
                    change = partial(client.ask, "change-traffic", node="owner")
                    for action in ("pause", "resume"):
                        assert change(action=action, wait_ms=55_000)["applied"] == ["owner"]
                        client.ask("traffic")
                label = f"pause --node, {instances:,} in {services:,} services, at {name}"
                _stall_row(label, max(at_owner(), at_other()))


def _flags(hosts):
    """Each flag asks each peer once, so the questions tell the number of flags."""
    world = World(0, Profile(turns=1.0, latency=(0.000_5, 0.002)))
    for number in range(hosts):
        world.start(f"h{number}")
        world.register(f"h{number}", "web", "web0")
    world.run(5.0)

    def keep_trying(host):
        if not host.turns_taken:
            host.attempt(Demand(Selector(node=host.node), at_once=1), 0.5)
            host.later(world.random.uniform(*RETRY_SECONDS), partial(keep_trying, host))

    for host in world.hosts.values():
        keep_trying(host)
    while (taken := sum(it.turns_taken for it in world.hosts.values())) < min(TURNS, hosts):
        world.run(0.5)
    flags = world.sent["Seen"] / (hosts - 1) / taken
    goal = at_most("flags", flags, FLAGS_MAX, "")
    row(f"flags for each turn, of {hosts} hosts", f"{flags:.1f}", "-", goal)

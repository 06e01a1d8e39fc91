"""`forget --unless-listed` on one agent among 1,000 synthetic peers, of which half are gone.

The time is that of the whole command, with its start; its floor is `discoctl members`.
A stall is the CPU time of the agent's event loop while one `ping` waits.
"""

import time

from tests.agent.keyed import KeyedCluster
from tests.benchmarks.kit.report import at_most, row, title
from tests.benchmarks.kit.stall_meter import stall_meter
from tests.benchmarks.kit.swarm import peers_possible, swarm
from tests.cli.ctl import ctl
from tests.waiting import wait_until

SECONDS_MAX, STALL_MS_MAX = 2, 50
PATIENCE = 300.0  # seconds


def main(peers=1_000, seconds=5.0):
    """Measure, and print each figure."""
    title("forgetting: the nodes that an inventory does not list")
    peers = min(peers, peers_possible()) // 2 * 2
    with swarm("test", peers) as others, KeyedCluster() as cluster:
        agent = cluster.start("a", join=[others.seed])
        wait_until(lambda: agent.status()["members"].get("alive") == peers + 1, PATIENCE)
        others.keep(2)
        others.silence_the_dead()
        wait_until(lambda: agent.status()["members"].get("down") == peers // 2, PATIENCE)
        time.sleep(seconds)
        with agent.raw() as client:
            names = [node for node, state in client.states().items() if state != "down"]
        floor, _ = _timed(agent, "members")
        with stall_meter(agent) as longest:
            took, lines = _timed(agent, "forget", "--unless-listed", "--", "echo", *names)
            time.sleep(seconds)  # the agent stores its peers, and sends the requests
            stall = longest()
        assert len(lines) == peers // 2
    goal = at_most("time", took, SECONDS_MAX, " s")
    row(f"{peers // 2:,} of {peers:,} peers", f"{took:.2f} s", f"{floor:.2f} s", goal)
    row("its longest stall", f"{stall:.0f} ms", "-", at_most("stall", stall, STALL_MS_MAX, " ms"))


def _timed(agent, *words):
    began = time.monotonic()
    answer = ctl("--socket", agent.socket, *words)
    assert answer.code == 0, answer.err
    return time.monotonic() - began, answer.out.splitlines()

"""One real agent loses 1,000 synthetic peers, whose 10,000 ports stay open and close later.

The floor is the same loss with `isolation_grace = 0`, which keeps nothing. A stall is the CPU time
of the agent's event loop while one `ping` waits.
"""

import socket
import time
from contextlib import ExitStack

from tests.agent.keyed import KeyedCluster
from tests.benchmarks.kit import namespace
from tests.benchmarks.kit.processes import main_thread_ran
from tests.benchmarks.kit.programs import program
from tests.benchmarks.kit.report import at_most, row, title
from tests.benchmarks.kit.serving_swarm import PORTS
from tests.benchmarks.kit.stall_meter import stall_meter
from tests.benchmarks.kit.swarm import peers_possible

STALL_MS_MAX = 100
PATIENCE = 300.0  # seconds for each phase
LOOK = 0.25


def main(peers=1_000, seconds=20.0, grace="15s"):
    """Measure in a network namespace, where the kernel counts no other's connection attempts."""
    namespace.run(__name__, (peers, seconds, grace))


def _measure(peers, seconds, grace):
    title(f"{peers:,} agents are lost, and their {peers * len(PORTS):,} instances serve on")
    peers_possible()
    settings = {"timing.restart_grace": grace}
    floors = _lose(peers, seconds, settings | {"timing.isolation_grace": "0s"})
    for name, value in _lose(peers, seconds, settings).items():
        goals = [at_most("stall", value, STALL_MS_MAX, " ms")] if "stall" in name else []
        row(name, f"{value:,.1f}", f"{floors[name]:,.1f}", *goals)


def _lose(peers, seconds, settings):
    with ExitStack() as stack:
        listeners, swarm = stack.enter_context(ExitStack()), stack.enter_context(ExitStack())
        for port in PORTS:
            listeners.enter_context(socket.create_server(("", port), backlog=4_096))
        others = swarm.enter_context(program("serving_swarm", "test", peers))
        cluster = stack.enter_context(KeyedCluster())
        agent = cluster.start("a", join=[others.greeting], settings=settings)
        files = []

        def until(condition):
            deadline = time.monotonic() + PATIENCE
            while not condition(status := agent.status()):
                assert time.monotonic() < deadline, status
                files.append(agent.files)
                time.sleep(LOOK)
            return status["instances"]["total"]

        until(lambda it: it["instances"]["total"] == peers * len(PORTS))
        time.sleep(seconds / 4)  # for the first heartbeats
        stall = stack.enter_context(stall_meter(agent))
        swarm.close()
        time.sleep(2)  # the end of 4,000 connections is not the subject
        stall()
        figures = {"instances that stay": until(lambda it: it["members"].get("down") == peers)}
        figures["the nodes go down: longest stall, ms"] = stall()

        files.clear()
        end = time.monotonic() + seconds
        until(lambda _: time.monotonic() > end)
        figures["first attempts: longest stall, ms"] = stall()
        cpu, attempts = main_thread_ran(agent.pid), namespace.connection_attempts()
        time.sleep(seconds)
        figures["later: % of a core, with the pings"] = (
            100 * (main_thread_ran(agent.pid) - cpu) / seconds
        )
        figures["later: attempts a second"] = (namespace.connection_attempts() - attempts) / seconds

        listeners.close()
        until(lambda it: not it["instances"]["total"])
        figures["the ports close: longest stall, ms"] = stall()
        return figures | {"most descriptors": max(files)}


if __name__ == "__main__":
    namespace.serve(_measure)

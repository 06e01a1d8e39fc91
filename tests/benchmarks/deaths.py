"""Half of 1,000 synthetic peers die at once, with ten instances each, beside three doors.

The floor of a CPU time is the same with a quarter of the peers, so linear work has the ratio 4.
A stall is the CPU time of one iteration of a program's event loop.
"""

import time
from functools import partial

from tests.benchmarks.kit import namespace
from tests.benchmarks.kit.metered import Meter, with_meter
from tests.benchmarks.kit.programs import program
from tests.benchmarks.kit.release import codes
from tests.benchmarks.kit.report import at_most, row, title
from tests.benchmarks.kit.serving_swarm import PORTS
from tests.benchmarks.kit.swarm import SwarmProcess, peers_possible
from tests.doors.door import ask
from tests.processes import Running, isolated
from tests.releases.running import WITHOUT_DOORS, Site
from tests.waiting import wait_until

DOORS = ("http", "dns", "xds")
STALL_MS_MAX = 50
GROWTH, GROWTH_MAX = 4, 6  # the square would be 16
PATIENCE = 300.0  # seconds


def main(nodes=1_000, settle=3.0, baseline=None):
    """Measure in a network namespace, in which the ports of the instances are closed."""
    namespace.run(__name__, (nodes, settle, baseline))


def _measure(nodes, settle, baseline):
    nodes = min(nodes, peers_possible())
    with codes(baseline) as compared:
        for code in compared:
            title(f"{nodes // 2:,} of {nodes:,} nodes die, {code.version}")
            floors = _lose_half(code, nodes // GROWTH, settle)
            for name, (cpu, stall, _) in _lose_half(code, nodes, settle).items():
                floor, ms = floors[name], 1000 * stall
                linear = [at_most("ratio", cpu / floor.cpu, GROWTH_MAX)] * (name in DOORS)
                brief = [at_most("stall", ms, STALL_MS_MAX, " ms")] * (name in DOORS)
                times = f"{cpu:.2f} s", f"{floor.cpu:.2f} s"
                row(f"{name}: CPU time", *times, *linear, ratio=cpu / floor.cpu)
                row(
                    f"{name}: longest stall", f"{ms:.0f} ms", f"{1000 * floor.stall:.0f} ms", *brief
                )


def _lose_half(code, nodes, settle):
    with program("serving_swarm", "test", nodes) as running, Site(keyed=True) as site:
        others, metered = SwarmProcess(running), with_meter(code, site.directory)
        host = site.host("a").start(metered, *WITHOUT_DOORS)
        host.ask("join", addresses=[others.seed])

        def wait_for(count):
            def has_them():
                time.sleep(0.25)  # `status` visits all members
                return host.ask("status")["instances"]["total"] == count * len(PORTS)

            wait_until(has_them, PATIENCE)

        wait_for(nodes)
        pids, ports = {"agent": host.agent.process.pid}, {}
        for name in DOORS:
            flags = isolated("--socket", host.socket, "--listen", "127.0.0.1:0")
            argv = [*metered.command(f"discoagent-{name}"), *flags]
            door = site.enter_context(Running(argv, code.environment))
            pids[name], ports[name] = door.process.pid, door.line(r"^ready listen=\S+:(\d+)$")[1]
        for path in ("catalog/services", "catalog/nodes"):  # the door now keeps these current
            assert ask(int(ports["http"]), f"/v1/{path}").status == 200
        time.sleep(settle)

        meters = {name: Meter(pid, site.directory) for name, pid in pids.items()}
        others.keep(2)
        others.silence_the_dead()
        wait_for(nodes // 2)
        time.sleep(settle)
        used = {name: it.usage() for name, it in meters.items()}
        listed = partial(ask, int(ports["http"]), "/v1/catalog/nodes")
        wait_until(lambda: len(listed().json) == nodes // 2 + 1, PATIENCE)
        return used


if __name__ == "__main__":
    namespace.serve(_measure)

"""Measures an agent's longest stall: the CPU time of its event loop while one `ping` waits.

`python -m tests.benchmarks.kit.stall_meter SOCKET PID` answers a line with the milliseconds.
"""

import select
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from tests.agent.harness import AgentProcess
from tests.benchmarks.kit.load import Bare
from tests.benchmarks.kit.processes import main_thread_ran
from tests.benchmarks.kit.programs import program

PING_GAP = 0.005  # seconds; a stall can be this much longer than measured


@contextmanager
def stall_meter(agent: AgentProcess) -> Iterator[Callable[[], float]]:
    """Yield a function that returns the longest stall since its last call, in milliseconds."""
    with program("stall_meter", agent.socket, agent.pid) as meter:
        yield lambda: float(meter.ask())


def main(socket: str, pid: int) -> None:
    """Ping until stdin is closed."""
    with Bare(socket) as client:
        client.question("ping")
        print("ready", flush=True)
        longest = 0.0
        while True:
            before = main_thread_ran(pid)
            client.question("ping")
            longest = max(longest, main_thread_ran(pid) - before)
            if select.select([sys.stdin], [], [], PING_GAP)[0]:
                if not sys.stdin.readline():
                    return
                print(1000 * longest, flush=True)
                longest = 0.0


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))

"""Running a benchmark in a network namespace of its own, which has only loopback."""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

from tests.agent.harness import scratch_directory
from tests.benchmarks.kit import report
from tests.benchmarks.kit.processes import ROOT


def run(module: str, arguments: Sequence[object]) -> None:
    """Run a module that calls `serve`, and take over its output and its figures."""
    unshare = ["unshare", "--net", *(["--map-root-user"] if os.geteuid() else [])]
    inside = [*unshare, "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
    if not shutil.which("unshare") or subprocess.run([*inside, "true"], check=False).returncode:
        report.title(module.rpartition(".")[2])
        report.row("all rows", "needs ip, and a right to unshare")
        return
    with scratch_directory() as directory:
        file = directory / "figures.json"
        command = [*inside, sys.executable, "-m", module, str(file), json.dumps(arguments)]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd=ROOT) as process:
            for line in process.stdout or ():
                print(line, end="", flush=True)
        assert process.returncode == 0
        report.figures += json.loads(file.read_text())


def serve(measure: Callable[..., None]) -> None:
    """Call `measure` with the arguments of `run`, and hand back the figures."""
    measure(*json.loads(sys.argv[2]))
    Path(sys.argv[1]).write_text(json.dumps(report.figures))


def connection_attempts() -> int:
    """Return how many TCP connections the processes of this namespace have tried to open."""
    lines = Path("/proc/net/snmp").read_text().splitlines()
    names, values = (line.split() for line in lines if line.startswith("Tcp:"))
    return int(values[names.index("ActiveOpens")])

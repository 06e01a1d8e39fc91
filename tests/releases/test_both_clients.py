"""A program of the last release has used asyncio, and first uses `Disco` after the upgrade."""

import subprocess
import sys

import pytest

from tests.agent.harness import scratch_directory, start_agent
from tests.processes import Running
from tests.releases.installation import Installation
from tests.releases.known import RELEASES

pytestmark = pytest.mark.releases

PROGRAM = """
import sys
from discoagent.aio import AsyncDisco
input("started\\n")
from discoagent import Disco
with Disco(sys.argv[1], timeout=30) as disco:
    print("port", disco.register("web", port=80).instance.port)
"""


def test_new_handles_work_with_the_old_keeper(code_of):
    with scratch_directory() as directory, start_agent(directory) as agent:
        installed = Installation(directory / "installed", code_of(RELEASES[-1]))
        argv = [sys.executable, "-P", "-c", PROGRAM, agent.socket]
        with Running(argv, installed.code.environment, subprocess.PIPE) as program:
            program.line("^started$")
            installed.upgrade()
            print(file=program.process.stdin, flush=True)

            program.line("^port 80$")
            assert program.code() == 0
            assert "client._sync.keeper" in installed.old(program.process.pid)
            assert "client._sync.handles" in installed.new(program.process.pid)

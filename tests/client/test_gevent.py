"""The blocking client in a process whose standard library gevent has patched."""

import signal
import subprocess
import sys

import pytest

from tests.agent.harness import Cluster
from tests.processes import Running

pytestmark = pytest.mark.doors

PATCH = "from gevent import monkey; monkey.patch_all()"
IMPORT = "import sys; from discoagent import Disco; Disco(sys.argv[1]).close()"
CHANGES = """
with Disco(sys.argv[1], timeout=30) as disco:
    disco.broadcast("t", "e")
    print("before", flush=True)
    sys.stdin.readline()
    disco.broadcast("t", "e")
    print("after", flush=True)
"""


@pytest.mark.parametrize("start", [(PATCH, IMPORT), (IMPORT, PATCH)], ids=["early", "late"])
def test_the_first_change_after_a_restart_of_the_agent(start):
    pytest.importorskip("gevent")
    with Cluster("a") as cluster:
        argv = [sys.executable, "-c", "\n".join([*start, CHANGES]), cluster["a"].socket]
        with Running(argv, stdin=subprocess.PIPE) as program:
            program.line("^before$")
            cluster["a"].stop()
            cluster.start("a")
            program.process.stdin.close()

            program.line("^after$")
            assert program.code() == 0


KILLS = """
import gevent
with Disco(sys.argv[1], timeout=30) as disco, disco.watch_presence("room", timeout=30) as watch:
    disco.register("connected")
    next(watch)
    print("connected", flush=True)
    sys.stdin.readline()
    greenlet = gevent.spawn(disco.track, "room", "alice")
    gevent.idle()
    greenlet.kill()
    print("killed", flush=True)
    print(next(watch).kind, next(watch).kind, flush=True)
"""


def test_a_killed_greenlet_leaves_no_meta(agent):
    pytest.importorskip("gevent")
    argv = [sys.executable, "-c", f"{PATCH}\n{IMPORT}\n{KILLS}", agent.socket]
    with Running(argv, stdin=subprocess.PIPE) as program:
        program.line("^connected$")
        agent.signal(signal.SIGSTOP)
        program.process.stdin.close()
        program.line("^killed$")
        agent.signal(signal.SIGCONT)

        program.line("^added removed$")
        assert program.code() == 0

"""No event loop of an agent or a door waits for a disk, a name or a user, once it has started."""

import os
import shutil
import signal
import subprocess
import sys
from contextlib import closing
from itertools import takewhile
from pathlib import Path

import pytest

from discoagent.agent.local_api.operations import OPERATIONS
from discoagent.config import settings
from tests.agent.notified import Listener
from tests.loops import agent_work
from tests.loops.door_work import DOORS, xds_removal
from tests.loops.host import Host
from tests.loops.trace import Diary, Trace, may_wait, report
from tests.ports import free_port
from tests.processes import Running, agent, command_line, judge_logs
from tests.waiting import wait_until

pytestmark = [
    pytest.mark.thorough,
    pytest.mark.root,
    pytest.mark.skipif(not shutil.which("strace"), reason="strace is not installed"),
]
EVALUATE = """
import asyncio, os, pwd, socket, subprocess, sys, threading
print("ready", flush=True)
for line in sys.stdin:
    eval(line)
    print("done", flush=True)
"""
LOGS_A_BUG = """
import json, logging
from discoagent.system import late_reads, logs
logs.set_up("info", "text")
with late_reads.guarding():
    try:
        json.loads(input("ready\\n"))
    except ValueError:
        logging.getLogger("discoagent").exception("a bug")
    input()
"""
WAITING = [
    "open(sys.executable, 'rb').read(1)",
    "os.fsync(os.open('/etc/passwd', os.O_RDONLY))",
    "os.path.exists('relative')",
    "open('/proc/self/cmdline').read()",
    "__import__('wave')",
    "pwd.getpwnam('nobody')",
    "socket.getaddrinfo('localhost', 1)",
    "subprocess.run(['true'])",
    "os.waitpid(-1, 0) if os.fork() else os._exit(0)",
]
NOT_WAITING = [
    "open('/proc/self/stat').read()",
    "socket.create_server(('127.0.0.1', 0)).close()",
    "threading.Thread(target=pwd.getpwnam, args=['root']).start()",
]


@pytest.mark.quick
def test_the_trace_shows_the_calls_that_may_wait(tmp_path):
    diary = Diary()
    with Running([sys.executable, "-c", EVALUATE], stdin=subprocess.PIPE) as program:
        program.line("^ready$")
        with Trace(program.process.pid, tmp_path / "trace") as trace:
            for number, expression in enumerate([*WAITING, *NOT_WAITING], 1):
                diary.begin(expression)
                print(expression, file=program.process.stdin, flush=True)
                program.line("done", after=number)
            faults = diary.faults(trace.calls())

    assert list(faults) == WAITING
    assert may_wait("connect(3<socket:[1]>, {sa_family=AF_INET, sin_port=htons(53)}, 16) = 0")


def test_a_traceback_gets_its_source_in_a_thread(tmp_path):
    with Running([sys.executable, "-c", LOGS_A_BUG], stdin=subprocess.PIPE) as program:
        program.expect_traceback()
        program.line("^ready$")
        with Trace(program.process.pid, tmp_path / "trace") as trace:
            print(file=program.process.stdin, flush=True)
            program.line(r"raise JSONDecodeError\(")
            assert not Diary().faults(trace.calls())


def test_no_event_loop_waits_without_end():
    assert DOORS.keys() == {*settings.DOORS}
    with Host() as host:
        host.trace("the agent", host.start_agent())
        doors, works = {}, []
        for name, start in DOORS.items():
            doors[name], work = start(host)
            host.trace(f"the {name} door", doors[name])
            works.append(work)

        host.do(agent_work.checks(host, doors["http"]))
        host.do(xds_removal(host, doors["xds"]))
        for work in (agent_work.users, agent_work.files, agent_work.cluster):
            host.do(work(host))
        for restarts in (True, False):
            host.do(agent_work.requests(host))
            host.do(agent_work.streams(host))
            for work in works:
                host.do(work())
            host.do(restart_as_a_service(host, doors) if restarts else leave(host))

        faults = {}
        for name, trace in host.traces.items():
            if found := host.diary.faults(takewhile(is_serving, trace.calls())):
                faults[name] = found
        judge_logs(host.directory)

    assert not faults, report(faults)
    assert host.used == OPERATIONS.keys(), "add a request to tests/loops/agent_work.py"


def is_serving(timed):
    """An agent removes its socket after its farewell. From then on it may wait for its disk."""
    return not (timed[1].startswith("unlink") and 'a.sock"' in timed[1])


def restart_as_a_service(host, doors):
    """The next agent has a service manager, a file as its log, and a door as its child."""
    yield "a stop of the agent"
    assert host.agent.stop() == 0
    manager = host.enter_context(closing(Listener(str(host.directory / "manager.sock"))))
    log, port = host.directory / "a.log", free_port()
    flags = ["--config", str(host.config_file), "--node", "a", "--cluster", "test"]
    flags += ["--state-dir", str(host.agent.state), "--socket", host.socket, "--bind", host.bind]
    flags += ["--dns", f"127.0.0.1:{port}", "--set", f"http.listen=127.0.0.1:{doors['http'].port}"]
    flags += ["--set", f"containers.listen={doors['containers'].listen}"]
    flags += ["--set", f"xds.listen={doors['xds'].address}"]
    environ = {"NOTIFY_SOCKET": manager.path, "WATCHDOG_USEC": "1000000"}
    argv = ["sh", "-c", 'exec "$@" >"$0" 2>&1', str(log), *agent(*flags)]
    host.agent = host.enter_context(Running(argv, environ))
    host.callback(stop, host.agent)  # SIGKILL would leave its child behind
    wait_until(lambda: any("READY=1" in it for it in manager.heard()))
    host.trace("the second agent", host.agent)
    yield "a door of the agent that ends"
    wait_until(lambda: log.read_text().count("ready listen="))
    (child,) = (pid for pid in children(host.agent.process.pid) if "doors.dns" in command_line(pid))
    os.kill(child, signal.SIGKILL)
    wait_until(lambda: log.read_text().count("ready listen=") == 2)
    wait_until(lambda: doors["http"].ask_tls("/v1/status").status == 200)


def children(pid):
    files = Path(f"/proc/{pid}/task").glob("*/children")
    return [int(child) for file in files for child in file.read_text().split()]


def stop(program):
    program.signal(signal.SIGINT)
    program.code()


def leave(host):
    yield "leave"
    host.raw.ask("leave")
    assert host.agent.code() == 0

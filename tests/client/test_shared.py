"""`register(shared=True)`: which process is the server, and what ends its instance.

This process plays the master. `tests/doors/servers/test_workers.py` has the real servers.
"""

import os
import socket
import subprocess
import sys
from contextlib import contextmanager

import pytest

from discoagent.client import Disco, Spec
from discoagent.client.server import Server, find_server
from discoagent.errors import AgentUnavailable, Conflict, InvalidRequest, Refused
from tests.agent.harness import scratch_directory, start_agent
from tests.agent.users import OWNER, STRANGER, as_user, asked
from tests.processes import Running
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

# A master with one forked worker, which prints the server that it finds. Arguments: two scripts.
FAMILY = """
import os, socket, sys
from pathlib import Path
from discoagent.client.server import find_server

def listen(family=socket.AF_INET, address=("127.0.0.1", 0)):
    made = socket.socket(family)
    made.bind(address)
    made.listen()
    return made

def bind(port=0, *, reuse=False):
    made = socket.socket()
    made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, reuse)
    made.bind(("127.0.0.1", port))
    return made

master, grandparent = os.getpid(), os.getppid()
bound = port = None
exec(sys.argv[1])
if os.fork():
    sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
exec(sys.argv[2])
server = find_server(bound.getsockname()[1] if bound else port)
print({master: "master", os.getpid(): "itself"}[server.pid], *["takes over"] * server.takes_over())
"""
# A master whose worker is started by `multiprocessing`. Arguments: the method, and two scripts.
STARTER = (
    FAMILY.partition("master,")[0]
    + """
if __name__ == "__main__":
    import multiprocessing
    exec(sys.argv[2])
    os.environ.update(MASTER=str(os.getpid()), PORT=str(port))
    multiprocessing.set_forkserver_preload([])
    worker = multiprocessing.get_context(sys.argv[1]).Process()
    worker.start()
    worker.join()
else:
    port = int(os.environ["PORT"])
    exec(sys.argv[3])
    print({int(os.environ["MASTER"]): "master", os.getpid(): "itself"}[find_server(port).pid])
"""
)
WORKER = """
import sys
from discoagent import Disco

with Disco(sys.argv[1]) as disco:
    disco.register(sys.argv[2], port=int(sys.argv[3]), shared=True).close()
"""
NEW_MASTER = """
import signal, sys
from discoagent import Disco

Disco(sys.argv[1]).register("upgraded", port=80, tags="new", shared=True)
print("registered", flush=True)
signal.pause()
"""
BOUND = "bound = bind()"
REUSED = "bound = bind(reuse=True)"
ELSEWHERE = "port = 80; other = listen()"
UNIX = "port = 80; other = listen(socket.AF_UNIX, '')"
CONNECTED = ELSEWHERE + "; client = socket.create_connection(other.getsockname())"
KEPT = "kept = bind(reuse=True); port = kept.getsockname()[1]"
NOT_DUMPABLE = "import ctypes; ctypes.CDLL(None).prctl(4, 0)"
AS_OWNER = f"os.setuid({OWNER})"
ROOT = pytest.mark.root


@pytest.mark.parametrize(
    ("master", "worker", "found"),
    [
        pytest.param(BOUND, "", "master", id="not listening yet"),
        pytest.param("", BOUND, "itself", id="own socket"),
        pytest.param(BOUND, "other = bound; " + BOUND, "itself", id="another port"),
        pytest.param("", REUSED, "master", id="reused port"),
        pytest.param("", REUSED + "; os.setsid()", "itself", id="daemon with a reused port"),
        pytest.param(
            BOUND, "os.environ['LISTEN_PID'] = str(os.getpid())", "itself", id="activated"
        ),
        pytest.param(BOUND, "os.environ['LISTEN_PID'] = str(master)", "master", id="its worker"),
        pytest.param(
            BOUND + "; Path('/proc/self/comm').write_text('systemd')", "", "itself", id="systemd"
        ),
        pytest.param(
            BOUND, "os.environ['GUNICORN_PID'] = str(master)", "itself takes over", id="new master"
        ),
        pytest.param(
            BOUND,
            "os.environ['GUNICORN_PID'] = str(grandparent)",
            "master takes over",
            id="worker of a new master",
        ),
        pytest.param(
            BOUND, "os.environ['GUNICORN_PID'] = str(master + 9)", "master", id="old master is gone"
        ),
        pytest.param(f"{BOUND}; {NOT_DUMPABLE}", "", "master", id="hidden descriptors"),
        pytest.param(ELSEWHERE, "", "master", id="listens elsewhere"),
        pytest.param(UNIX, "", "master", id="unix socket"),
        pytest.param(UNIX, "port = None", "master", id="no port"),
        pytest.param(UNIX, BOUND, "itself", id="own socket beside an inherited one"),
        pytest.param("", ELSEWHERE, "itself", id="listens elsewhere alone"),
        pytest.param(CONNECTED, "other.close()", "itself", id="only a connection"),
        pytest.param(CONNECTED + "; other.close()", "", "itself", id="only a reset connection"),
        pytest.param("port = 80; pair = socket.socketpair()", "", "itself", id="only a pair"),
        pytest.param(UNIX, AS_OWNER, "master", id="root master, unix socket", marks=ROOT),
        pytest.param(BOUND, AS_OWNER, "master", id="root master", marks=ROOT),
        pytest.param("", f"{AS_OWNER}; {BOUND}", "itself", id="root launcher", marks=ROOT),
    ],
)
def test_the_server_of_a_fork(master, worker, found):
    with Running([sys.executable, "-c", FAMILY, master, worker]) as family:
        assert (family.code(), family.lines) == (0, [found])


@pytest.mark.release_only
@pytest.mark.parametrize(
    ("method", "master", "worker", "found"),
    [
        pytest.param("forkserver", KEPT, "", "master", id="fork server"),
        pytest.param("spawn", KEPT, "", "master", id="binds later"),
        pytest.param("spawn", KEPT, "own = bind(port, reuse=True)", "master", id="has bound"),
        pytest.param("spawn", KEPT + "; kept.listen()", "", "master", id="the master listens"),
        pytest.param("forkserver", ELSEWHERE, "", "itself", id="shares nothing"),
        pytest.param("spawn", KEPT + "; port = 0", "", "itself", id="another port is kept"),
    ],
)
def test_the_server_of_a_child_of_multiprocessing(tmp_path, method, master, worker, found):
    (program := tmp_path / "starter.py").write_text(STARTER)

    with Running([sys.executable, str(program), method, master, worker]) as family:
        assert (family.code(), family.lines) == (0, [found])


@contextmanager
def bound_port():
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield bound, bound.getsockname()[1]


def test_a_program_that_was_started_with_a_reused_port_is_its_own_server():
    script = FAMILY.partition("master,")[0] + (
        f"{REUSED}; print(find_server(bound.getsockname()[1]).pid)"
    )
    with Running([sys.executable, "-c", script]) as alone:
        assert (alone.code(), alone.lines) == (0, [str(alone.process.pid)])


def test_the_search_leaves_sockets_as_they_are():
    with bound_port() as (bound, port), socket.socket(socket.AF_UNIX):
        socket.setdefaulttimeout(5)
        try:
            assert find_server(port) == find_server(None) == Server(os.getpid())
        finally:
            socket.setdefaulttimeout(None)

        assert os.get_blocking(bound.fileno())


@pytest.mark.quick
def test_workers_share_an_instance_and_a_stranger_is_told_of_the_option(agent):
    with bound_port() as (bound, port), Disco(agent.socket, timeout=DEADLINE) as disco:
        argv = [sys.executable, "-c", WORKER, agent.socket, "pool", str(port)]
        subprocess.run(argv, pass_fds=[bound.fileno()], check=True, timeout=DEADLINE)
        (first,) = disco.list("pool")
        subprocess.run(argv, pass_fds=[bound.fileno()], check=True, timeout=DEADLINE)
        with Running(argv) as stranger:
            stranger.expect_traceback()
            stranger.line("Conflict: .*`shared`.*imports the application.*`replace`")

        assert first.owner.pid == os.getpid()
        assert disco.list("pool") == [first]
        disco.deregister("pool")


@contextmanager
def new_master(path):
    """Run a successor of this process, as gunicorn does at USR2."""
    environ = {"GUNICORN_PID": str(os.getpid())}
    with Running([sys.executable, "-c", NEW_MASTER, path], environ) as new:
        new.line("^registered$")
        yield new.process.pid


def test_an_instance_returns_from_a_new_master_that_ends(agent):
    with Disco(agent.socket, timeout=DEADLINE) as disco, agent.raw() as raw:
        disco.register("upgraded", port=80, tags="old", shared=True)
        events = raw.watch("upgraded")
        events.present()
        with new_master(agent.socket) as new:
            there = next(events).instance
        back = next(events).instance

        assert (there.owner.pid, there.tags) == (new, ("new",))
        assert (back.owner.pid, back.lifetime.pid, back.tags) == (
            os.getpid(),
            os.getpid(),
            ("old",),
        )

        with new_master(agent.socket):
            disco.deregister("upgraded")
        with new_master(agent.socket):
            pass
        wait_until(lambda: not disco.list("upgraded"))


def test_closing_leaves_it(agent, connect):
    with connect(agent.socket) as disco:
        disco.register("closed", port=80, shared=True).close()
        disco.register("kept", port=80, shared=True)
        disco.register_many([Spec("many", port=80, shared=True)])

    with connect(agent.socket) as disco:
        for name in ("closed", "kept", "many"):
            assert disco.deregister(name).owner.pid == os.getpid()


def test_closing_a_lease_only_stops_the_renewals(agent, connect):
    with connect(agent.socket) as disco, agent.raw() as raw:
        events = raw.watch("leased")
        events.present()
        disco.register("leased", port=80, ttl="1s", shared=True).close()

        assert events.until(lambda it: it.kind == "removed").cause == "lease-expired"


def test_deregistering_it_while_the_agent_is_away_ends_it_later(connect):
    with scratch_directory() as directory:
        with start_agent(directory) as first:
            disco = connect(first.socket)
            disco.register("web", port=80, shared=True)
            disco.register("api", port=81, shared=True)
            first.stop()
        with disco:
            with pytest.raises(AgentUnavailable):
                disco.deregister("web/web-80")
            with start_agent(directory), Disco(first.socket) as other:
                wait_until(lambda: not other.list("web"))
                assert other.list("api")
                disco.close()


@pytest.mark.parametrize("lifetime", [{"pid": 1}, {"static": True}])
def test_it_has_no_other_process_and_is_not_static(lifetime):
    with pytest.raises(InvalidRequest, match="neither pid nor static"):
        Spec("web", port=80, shared=True, **lifetime)


@ROOT
def test_a_root_master_lends_only_its_lifetime():
    def register(name, **options):
        with Disco(agent.socket, timeout=DEADLINE) as disco:
            try:
                return disco.register(name, port=port, shared=True, **options).instance.owner
            except (Conflict, Refused) as error:
                return type(error)

    with (
        scratch_directory() as directory,
        start_agent(directory, settings={"socket_mode": "0666"}) as agent,
        bound_port() as (_, port),
        Disco(agent.socket, timeout=DEADLINE) as disco,
    ):
        disco.register("roots", port=port)

        assert as_user(OWNER, lambda: register("lent"))[:2] == (OWNER, os.getpid())
        assert as_user(STRANGER, lambda: register("lent")) is Conflict
        assert as_user(OWNER, lambda: register("roots")) is Conflict
        assert as_user(OWNER, lambda: register("roots", replace=True)) is Refused
        for pid, shared in ((os.getpid(), False), (os.getppid(), True)):
            lifetime = ["process", pid]
            code = asked(agent, OWNER, "register", service="far", lifetime=lifetime, shared=shared)
            assert code == Refused.code

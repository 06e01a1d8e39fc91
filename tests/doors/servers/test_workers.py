"""An application with `register(shared=True)` is one instance under real servers."""

import itertools
import os
import re
import shutil
import signal
import sys
from contextlib import ExitStack, contextmanager, suppress
from importlib.util import find_spec
from pathlib import Path

import pytest

from discoagent.client import Disco
from discoagent.errors import Conflict
from tests.agent.harness import scratch_directory, start_agent
from tests.agent.users import OWNER
from tests.doors.presence.test_phoenix_client import NGINX, NGINX_PROGRAM
from tests.doors.programs import get
from tests.ports import free_port
from tests.processes import Running, command_line
from tests.waiting import wait_until

MISSING = [name for name in ("gunicorn", "uvicorn", "fastapi") if find_spec(name) is None]
pytestmark = [
    pytest.mark.doors,
    pytest.mark.skipif(bool(MISSING), reason=f"needs {', '.join(MISSING)} from PyPI"),
]

APP = "tests.doors.servers.worker_app"
REQUESTS_MAX = 3
UWSGI = Path(sys.executable).with_name("uwsgi")
SERVERS = ["gunicorn", "gunicorn --preload", "gunicorn --reuse-port", "uvicorn"]

# Like systemd, it keeps the socket that it passes on. Arguments: the port, and a command.
MANAGER = """
import os, socket, sys
listener = socket.create_server(("127.0.0.1", int(sys.argv[1])))
assert listener.fileno() == 3
listener.set_inheritable(True)
if os.fork() == 0:
    print("started", os.getpid(), flush=True)
    os.environ.update(LISTEN_PID=str(os.getpid()), LISTEN_FDS="1")
    os.execv(sys.argv[2], sys.argv[2:])
os.wait()
os.read(os.pipe()[0], 1)
"""


class Site:
    """An agent, a watch of `web`, and one server."""

    def __init__(self, undo):
        self.undo = undo
        self._marks = itertools.count()
        self.directory = undo.enter_context(scratch_directory())
        self.port = free_port()
        self.start_agent()
        self.disco = undo.enter_context(Disco(self.agent.socket, timeout=20))
        self.watch = undo.enter_context(self.disco.watch("web", "mark"))
        self.events()

    def start_agent(self):
        started = start_agent(self.directory, settings={"socket_mode": "0666"})
        self.agent = self.undo.enter_context(started)

    def gunicorn(self, *flags, bind=None, workers=4):
        program = shutil.which("gunicorn", path=os.path.dirname(sys.executable))
        where = ["-w", str(workers), "-b", bind or f"127.0.0.1:{self.port}", "--no-control-socket"]
        return [program, *where, "-c", f"python:{APP}", *flags, f"{APP}:wsgi()"]

    def uvicorn(self, *flags):
        where = ["--host", "127.0.0.1", "--port", str(self.port)]
        return [sys.executable, "-m", "uvicorn", *where, *flags, "--factory", f"{APP}:asgi"]

    def uwsgi(self, *flags):
        if not UWSGI.exists():
            pytest.skip("needs pyuwsgi from PyPI")
        usual = ["--master", "--enable-threads", "--die-on-term"]
        usual += ["--binary-path", sys.executable]  # or a reload would leave the environment
        return [str(UWSGI), *usual, *flags, "--module", "tests.doors.servers.uwsgi_app"]

    def granian(self, method, workers):
        pytest.importorskip("granian")
        flags = ["--host", "127.0.0.1", "--port", str(self.port), "--workers", str(workers)]
        flags += ["--interface", "wsgi", "--blocking-threads", "1", "--respawn-interval", "0"]
        launcher = [sys.executable, "-m", "tests.doors.servers.granian_with", method]
        return [*launcher, *flags, "--factory", f"{APP}:reported"]

    def start_nginx(self, passing):
        """Let nginx have the port, and pass requests on with this directive."""
        if NGINX_PROGRAM is None:
            pytest.skip("needs nginx")
        config = self.directory / "nginx.conf"
        site = f"server {{ listen 127.0.0.1:{self.port}; location / {{ {passing}; }} }}"
        config.write_text(NGINX.format(directory=self.directory, site=site))
        self.undo.enter_context(Running([NGINX_PROGRAM, "-e", "stderr", "-c", str(config)]))

    def environ(self):
        return {"DISCO_SOCKET": self.agent.socket, "APP_PORT": str(self.port)}

    def start(self, argv, workers=4, **environ):
        self.server = self.undo.enter_context(Running(argv, environ | self.environ()))
        self.undo.callback(self._stop_all)
        self.await_workers(workers)
        return self.server.process.pid

    def _stop_all(self):
        """Stop the masters, which stop their workers; killed ones would leave them behind."""
        print(*self.server.lines, sep="\n")
        for pid in {parent for _, parent in self.booted()} - {self.server.process.pid, os.getpid()}:
            if APP in command_line(pid):
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGTERM)
        self.stop()

    def booted(self):
        """Return the pids of all workers so far, each with that of its parent."""
        found = re.findall(r"worker (\d+) of (\d+)", "\n".join(self.server.lines))
        return [(int(worker), int(parent)) for worker, parent in found]

    def workers(self):
        """Leave out those that gunicorn is replacing: a successor that boots loses a SIGTERM."""
        ending = re.findall(r"\[(\d+)] \[INFO] Autorestarting", "\n".join(self.server.lines))
        return {it for it, _ in self.booted() if command_line(it) and str(it) not in ending}

    def await_workers(self, count, without=()):
        wait_until(lambda: len(now := self.workers()) == count and now.isdisjoint(without), 60)

    @contextmanager
    def replacing_workers(self):
        before = self.workers()
        yield
        self.await_workers(len(before), without=before)

    def events(self):
        """Return kind and owner of the events since the last call; a mark shows their end."""
        found = []
        mark = self.disco.register("mark", meta={"n": str(next(self._marks))}, hold=False).instance
        while (event := self.watch.poll(20)).instance != mark:
            shown = event.instance or event.before
            if shown is not None and shown.service == "web":
                found.append((event.kind, shown.owner.pid))
        return found

    def serves(self):
        wait_until(lambda: get(self.port) == f"web/web-{self.port}@a")

    def is_one_instance_over_a_reload(self, master):
        assert self.events() == [("added", master)]
        self.serves()
        with self.replacing_workers():
            self.server.signal(signal.SIGHUP)
        self.serves()
        assert self.events() == []
        with pytest.raises(Conflict, match="`shared`"):
            self.disco.register("web", port=self.port, shared=True)
        self.ends_with(master)

    def ends_with(self, master):
        if master == self.server.process.pid:
            self.stop()
        else:
            os.kill(master, signal.SIGTERM)
        wait_until(lambda: not self.disco.list("web"))
        assert self.events() == [("removed", master)]

    def stop(self):
        self.server.signal(signal.SIGTERM)
        self.server.code()


@pytest.fixture
def site():
    with ExitStack() as undo:
        yield Site(undo)


def command(site, server):
    if server == "uvicorn":
        return site.uvicorn("--workers", "4", "--limit-max-requests", str(REQUESTS_MAX))
    return site.gunicorn("--max-requests", str(REQUESTS_MAX), *server.split()[1:])


def for_reloads(site, server):
    """Uvicorn gives up a reload if a new worker needs 5 s, as on a busy machine.

    It waits as long for a worker that ends by itself, so only tests without those raise the limit.
    """
    if server == "uvicorn":
        return site.uvicorn("--workers", "4", "--timeout-worker-healthcheck", "60")
    return command(site, server)


@pytest.mark.release_only("gunicorn --preload", "gunicorn --reuse-port", "uvicorn")
@pytest.mark.parametrize("server", SERVERS)
def test_workers_come_and_go_without_an_event(site, server):
    master = site.start(command(site, server))
    assert site.events() == [("added", master)]

    before = site.workers()
    wait_until(lambda: get(site.port) and before - site.workers())
    wait_until(lambda: len(site.workers() - before) > 0)
    site.await_workers(4)
    assert site.events() == []

    killed = site.workers().pop()
    os.kill(killed, signal.SIGKILL)
    site.await_workers(4, without=[killed])
    site.server.signal(signal.SIGTTOU)
    site.await_workers(3)
    assert site.events() == []

    with pytest.raises(Conflict, match="`shared`"):
        site.disco.register("web", port=site.port, shared=True)
    site.ends_with(master)


@pytest.mark.parametrize("server", ["gunicorn --preload", "gunicorn --reuse-port", "uvicorn"])
def test_a_verified_server_becomes_usable(site, server):
    site.start(command(site, server), APP_VERIFY="1")

    site.disco.wait("web", timeout=20)
    assert get(site.port) == ("status 404" if server == "uvicorn" else f"web/web-{site.port}@a")


def test_a_single_uvicorn_is_its_own_server(site):
    server = site.start(site.uvicorn(), workers=1)

    assert site.events() == [("added", server)]
    site.ends_with(server)


@pytest.mark.release_only
@pytest.mark.parametrize("server", SERVERS)
def test_the_instance_outlasts_the_agent_and_its_first_workers(site, server):
    master = site.start(for_reloads(site, server))
    (instance,) = site.disco.list("web")
    site.events()

    site.agent.stop()
    site.start_agent()
    assert site.events() == []

    with site.replacing_workers():
        site.server.signal(signal.SIGHUP)
    assert site.events() == []
    site.agent.kill()
    shutil.rmtree(site.agent.state)  # so that only the workers can bring it back
    site.start_agent()

    assert wait_until(lambda: site.disco.list("web")) == [instance]
    site.stop()
    wait_until(lambda: not site.disco.list("web"))
    assert instance.owner.pid == master


@pytest.mark.root
def test_a_root_master_with_workers_of_another_user(site):
    (site.directory / "loaded.py").write_text(
        "from tests.agent.users import load_all_modules\n"
        f"from {APP} import post_worker_init\n"
        "load_all_modules()\n"
    )
    flags = ["--user", str(OWNER), "--group", str(OWNER), "-c", str(site.directory / "loaded.py")]
    master = site.start(site.gunicorn(*flags))
    assert site.events() == [("added", master)]
    assert site.disco.list("web")[0].owner.uid == OWNER

    with site.replacing_workers():
        site.server.signal(signal.SIGHUP)
    site.agent.stop()
    site.start_agent()
    assert site.events() == []

    site.ends_with(upgrade(site, master))


def upgrade(site, old):
    """Let a new master take over, while the old one starts a worker; return the new one."""
    site.server.signal(signal.SIGUSR2)
    site.await_workers(8)
    new = site.booted()[-1][1]
    assert site.events() == [("updated", new)]

    site.server.signal(signal.SIGTTIN)
    site.await_workers(9)
    site.server.signal(signal.SIGTERM)
    site.server.process.wait(20)
    site.await_workers(4)
    assert site.events() == []
    assert new != old
    return new


@pytest.mark.release_only
@pytest.mark.parametrize("flags", ["", "--preload"])
def test_a_new_master_takes_the_instance_over(site, flags):
    old = site.start(site.gunicorn(*flags.split()))
    site.events()

    site.ends_with(upgrade(site, old))


def test_the_old_master_gets_the_instance_back_if_the_new_one_ends(site):
    old = site.start(site.gunicorn())
    site.server.signal(signal.SIGUSR2)
    site.await_workers(8)
    new = site.booted()[-1][1]
    site.events()

    os.kill(new, signal.SIGTERM)
    wait_until(lambda: [it.owner.pid for it in site.disco.list("web")] != [new])

    assert site.events() == [("updated", old)]
    site.ends_with(old)


@pytest.mark.release_only
@pytest.mark.parametrize("server", ["gunicorn", "gunicorn --preload", "uvicorn"])
def test_an_activated_server_does_not_belong_to_its_manager(site, server):
    single = server == "uvicorn"
    argv = site.uvicorn("--fd", "3") if single else command(site, server)
    site.start([sys.executable, "-c", MANAGER, str(site.port), *argv], 1 if single else 4)
    started = int(site.server.line(r"started (\d+)")[1])

    assert site.events() == [("added", started)]
    site.ends_with(started)


def spawned(uwsgi):
    return map(int, re.findall(r"spawned uWSGI worker \d+ \(pid: (\d+)", "\n".join(uwsgi.lines)))


def kill_workers(server):
    """Kill the workers, and stop the master until it is killed: uWSGI takes a second to end."""
    server.signal(signal.SIGSTOP)  # it would replace them
    for worker in spawned(server):
        os.kill(worker, signal.SIGKILL)


@pytest.mark.release_only
def test_all_workers_of_uwsgi_start_each_time(site):
    argv = site.uwsgi("-p", "4", "--http-socket", f"127.0.0.1:{site.port}")
    for _ in range(19):
        with Running(argv, site.environ()) as server:
            master = server.process.pid
            try:
                server.line("spawned uWSGI worker 4")
                for worker in spawned(server):
                    server.line(f"worker {worker} of {master}")
                assert site.events() == [("added", master)]
            finally:
                kill_workers(server)
        wait_until(lambda: not site.disco.list("web"))
        assert site.events() == [("removed", master)]

    site.is_one_instance_over_a_reload(site.start(argv))


def test_gunicorn_on_a_unix_socket_behind_nginx(site):
    bind = f"unix:{site.directory}/app.sock"
    site.start_nginx(f"proxy_pass http://{bind}")

    site.is_one_instance_over_a_reload(site.start(site.gunicorn(bind=bind, workers=2), 2))


@pytest.mark.release_only
@pytest.mark.parametrize("flags", ["", "--reuse-port"])
def test_gunicorn_on_another_port_behind_nginx(site, flags):
    bind = f"127.0.0.1:{next(it for it in iter(free_port, None) if it != site.port)}"
    site.start_nginx(f"proxy_pass http://{bind}")
    argv = site.gunicorn(*flags.split(), bind=bind, workers=2)

    site.is_one_instance_over_a_reload(site.start(argv, 2))


@pytest.mark.release_only
def test_uvicorn_on_a_unix_socket(site):
    path = f"{site.directory}/app.sock"
    master = site.start(site.uvicorn("--uds", path, "--workers", "2"), 2)

    assert site.events() == [("added", master)]


@pytest.mark.parametrize("front", ["its router", "nginx"])
def test_uwsgi_with_lazy_apps(site, front):
    where = ["--plugin", "http", "--http", f"127.0.0.1:{site.port}"]
    if front == "nginx":
        where = ["--http-socket", f"{site.directory}/app.sock"]
        site.start_nginx(f"proxy_pass http://unix:{where[1]}")

    site.is_one_instance_over_a_reload(site.start(site.uwsgi("-p", "2", "--lazy-apps", *where), 2))


@pytest.mark.parametrize(("method", "workers"), [("forkserver", 2), ("spawn", 1), ("fork", 2)])
def test_granian(site, method, workers):
    master = site.start(site.granian(method, workers), workers)

    site.is_one_instance_over_a_reload(master)

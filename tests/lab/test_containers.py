"""Real containers of Docker and podman, as the agent of another node shows them."""

import os
import signal
import sys

import pytest

from tests.agent.harness import Raw
from tests.doors.containers.door import QUICK, ContainersDoor, command
from tests.lab import docker, netlab, podman
from tests.lab.engine import Beside, DoorInside
from tests.lab.waiting import until
from tests.processes import Running

pytestmark = pytest.mark.lab

WEB = ("-l", "SERVICE_NAME=web")
# The first probe waits for the file /well, so the health is `starting` until then.
PROBE = "until test -e /well; do /bin/busybox sleep 0.1; done; test ! -e /sick"
HEALTH = ("--health-cmd", PROBE, "--health-retries", "1", "--health-timeout", "1h")
HEALTH += ("--health-interval", "300ms")


class Host(Beside):
    """The agent `a` beside an engine, and a client of the agent `b`."""

    def start_agents(self):
        self.a = self.agent("a", 7800)
        self.b = self.enter_context(Raw(self.agent("b", 7810, "--join", "127.0.0.1:7800").socket))

    def door(self):
        at = self.engine, self.a.socket, self.engine.socket
        door = DoorInside(*at, module=QUICK, environ={"DISCO_TEST_ROUND_SECONDS": "0.3"})
        return self.enter_context(door).ready()

    def begin_maintenance(self, name):
        """Ask from the engine's namespaces, where this is root."""
        code = f"from discoagent import Disco; Disco({self.a.socket!r}).maint({name!r})"
        self.engine.execute(sys.executable, "-c", code)

    def shows(self, **states):
        until(lambda: {it.id: it.state for it in self.b.list()} == states, f"{states}")
        return {it.id: it for it in self.b.list()}


def _started(kind, lacking):
    if lacking := netlab.missing() + lacking:
        pytest.skip(f"missing: {', '.join(lacking)}")
    with kind() as engine:
        yield engine


@pytest.fixture(scope="module")
def with_docker():
    yield from _started(docker.Docker, docker.missing())


@pytest.fixture(scope="module")
def with_podman():
    yield from _started(podman.Podman, podman.missing())


@pytest.fixture(scope="module", params=["docker", "podman"])
def engine(request):
    return request.getfixturevalue(f"with_{request.param}")


@pytest.fixture
def host(engine):
    with Host(engine) as host:
        host.callback(engine.remove_all)
        engine.serve()
        host.start_agents()
        yield host


def test_the_life_of_a_container(engine, host):
    door = host.door()
    engine.run("box", *WEB, *HEALTH)
    host.shows(box="pending")
    for file, state in (("/well", "passing"), ("/sick", "critical")):
        engine("exec", "box", "/bin/busybox", "touch", file)
        engine.probe("box")
        host.shows(box=state)
    engine("rm", "-f", "box")
    host.shows()

    first = engine.run("box", *WEB)
    host.shows(box="passing")
    for word, states in (("pause", {"box": "critical"}), ("unpause", {"box": "passing"})):
        engine(word, "box")
        host.shows(**states)
    engine("restart", "box")
    second = engine.pid("box")
    assert second != first
    until(lambda: [it.lifetime.pid for it in host.b.list()] == [second], "the new process")
    engine("stop", "box")
    host.shows()
    engine("start", "box")
    host.shows(box="passing")

    door.signal(signal.SIGKILL)
    door.code()
    engine.kill(engine.pid("box"), "KILL")
    host.shows()


@pytest.mark.release_only
def test_restarts_are_no_events(engine, host):
    engine.run("changed", *WEB)
    engine.run("still", *WEB, *HEALTH, "--health-retries", "1000")  # a restart may cut a probe off
    engine("exec", "still", "/bin/busybox", "touch", "/well")
    engine.probe("still")
    door = host.door()
    states = {"still": "passing", "changed": "passing"}
    host.shows(**states)
    watch = host.b.watch()
    watch.present()

    def one_event(state):
        event = next(watch)
        assert (event.kind, event.instance.id, event.instance.state) == (
            "updated",
            "changed",
            state,
        )

    door.stop()
    engine("pause", "changed")
    door = host.door()
    one_event("critical")

    engine.stop_serving()
    door.line("waiting for the engine")
    engine.serve()
    engine("unpause", "changed")
    one_event("passing")

    host.a.signal(signal.SIGTERM)
    host.a.code()
    engine("pause", "changed")
    host.agent("a", 7800)
    one_event("critical")
    engine("unpause", "changed")
    one_event("passing")


def test_settings_are_not_trusted(engine, host):
    marker = host.directory / "ran"
    with Raw(host.a.socket) as root:
        theirs = root.register("web", id="taken", lifetime=["static"])
    user = host.start(["setpriv", "--reuid", "4242", "sh", "-c", "echo $$; exec sleep 600"])
    pid = int(user.line("^[0-9]+$")[0])
    code = f"Disco({host.a.socket!r}).register('web', id='users', pid={pid}, hold=False)"
    engine.execute(sys.executable, "-c", f"from discoagent import Disco; {code}")  # with its pids
    users = host.shows(taken="passing", users="passing")["users"]
    engine.run("taken", *WEB)
    engine.run("users", *WEB)
    engine.run("bad", *WEB, "-p", "8081:80", "-l", f"SERVICE_CHECK_HTTP=exec:touch {marker}")
    engine.run(
        "good",
        *("-p", "8080:80", "--user", "4243", "--sysctl", "net.ipv4.ip_unprivileged_port_start=0"),
        *("-e", "SERVICE_NAME=shop", "-e", "SERVICE_PASSWORD=secret", "-e", "SERVICE_META_ZONE=a"),
        *("-l", "SERVICE_CHECK_HTTP=/index.html", "-l", f"SERVICE_CHECK_SCRIPT=touch {marker}"),
    )
    door = host.door()

    found = host.shows(**{"taken": "passing", "users": "passing", "good-80": "passing"})
    engine("pause", "good")  # so that the door has made further rounds
    host.shows(**{"taken": "passing", "users": "passing", "good-80": "critical"})

    good = found["good-80"]
    assert (good.service, good.port, good.meta) == ("shop", 8080, {"zone": "a"})
    assert [it["kind"] for it in good.checks] == ["ttl", "http"]
    assert "secret" not in str(good.to_json())
    assert (found["taken"], found["users"], users.owner.uid) == (theirs, users, 4242)
    assert [len(door.about(it)) for it in ("taken", "users", "bad", "good")] == [1, 1, 1, 1]
    assert "SERVICE_CHECK_SCRIPT: ignored" in door.about("good")[0]
    assert not marker.exists()


@pytest.mark.release_only
def test_ports_and_labels(engine, host):
    engine.run("random", *WEB, "-p", "80", "-l", "SERVICE_CHECK_HTTP=/index.html")
    engine.run("six", *WEB, "-p", "[::]:8081:80")
    engine.run("host", *WEB, "--net=host", "-p", "80:80", "-l", r"SERVICE_TAGS=a\,b,c")
    engine.run("once", *WEB, "--net=none", "-l", "com.docker.compose.oneoff=True")
    door = host.door()

    door.line("container six: port 80 is published only for IPv6")
    if isinstance(engine, docker.Docker):
        found = host.shows(**{"random-80": "passing", "host-80": "passing"})["host-80"]
        assert found.port == 80
    else:  # podman forgets the `-p`
        found = host.shows(**{"random-80": "passing", "host": "passing"})["host"]
    assert found.tags == ("a,b", "c")


@pytest.mark.release_only
def test_a_container_that_drops_root_keeps_its_maintenance(engine, host):
    """It has dropped root when the door first sees it, but not yet after its restart."""
    (gate := host.directory / "gate").mkdir(mode=0o755)
    (passwd := host.directory / "passwd").write_text("app:x:4243:4243::/:/bin/sh\n")
    script = (
        "until test -e /gate/open; do /bin/busybox sleep 0.1; done; "
        "exec /bin/busybox start-stop-daemon -S -c 4243:4243 -p /none -x /bin/busybox -- sleep 600"
    )
    mounts = "-v", f"{gate}:/gate", "-v", f"{passwd}:/etc/passwd"
    (gate / "open").touch()
    pid = engine.run("box", *WEB, *mounts, command=("/bin/sh", "-c", script))
    until(lambda: engine.execute("stat", "-c", "%u", f"/proc/{pid}") == "4243", "its new user")
    host.door()
    host.shows(box="passing")
    host.begin_maintenance("web/box")

    (gate / "open").unlink()
    engine("restart", "-t", "0", "box")
    pid = engine.pid("box")
    until(lambda: [it.lifetime.pid for it in host.b.list()] == [pid], "the new process")
    assert host.shows(box="maint")["box"].owner.uid == 0


@pytest.mark.release_only
def test_a_container_without_a_network_has_no_instance(engine, host):
    network = "bridge" if isinstance(engine, docker.Docker) else "podman"
    engine.run("box", *WEB, "--network", network, "-p", "8080:80")
    engine.run("worker", *WEB, "--network", "none")
    door = host.door()
    host.shows(**{"box-80": "passing", "worker": "passing"})
    host.begin_maintenance("web/box-80")

    engine("network", "disconnect", network, "box")
    host.shows(worker="passing")
    door.line("container box: the engine has published none of its ports")

    engine("network", "connect", network, "box")
    host.shows(**{"box-80": "maint", "worker": "passing"})


def test_the_search_for_the_engine(with_podman):
    """/run is a private one here, and /var/run leads to it."""
    assert os.path.realpath("/var/run") == "/run"
    with Beside(with_podman) as host:
        host.callback(with_podman.stop_serving)
        socket = host.agent("a", 7800).socket

        def search(named=""):
            return host.start(command(socket), {"DOCKER_HOST": named})

        waiting = search()
        waiting.line("waiting for the engine at unix:///var/run/docker.sock or unix:///run/podman/")
        with_podman.serve("/run/podman/podman.sock")
        waiting.line("^ready engine=unix:///run/podman/podman.sock ")
        with_podman.serve("/run/docker.sock")
        search("unix:///run/docker.sock").line("^ready engine=unix:///run/docker.sock ")
        search().line("^ready engine=unix:///var/run/docker.sock ")


def test_an_engine_with_other_pids_is_refused(tmp_path):
    path = tmp_path / "engine"
    code = f"MockEngine({str(path)!r}).start(); print('ready', flush=True)"
    code = f"from tests.doors.containers.mock_engine import MockEngine; {code}"
    with Running(["unshare", "--pid", "--kill-child", sys.executable, "-c", code]) as engine:
        engine.line("^ready$")
        with ContainersDoor(str(tmp_path / "none"), path) as door:
            door.line("is in another pid namespace")
            assert door.code() == 2

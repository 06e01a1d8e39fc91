"""Real containers of podman, as the agent of another node shows them."""

import os
import signal
import sys

import pytest

from tests.agent.harness import Raw
from tests.doors.containers.door import ContainersDoor, command
from tests.lab import podman
from tests.lab.waiting import until
from tests.processes import Running

pytestmark = pytest.mark.lab

WEB = ("-l", "SERVICE_NAME=web")
HEALTH = ("--health-cmd", "/bin/busybox test ! -e /sick", "--health-retries", "1")


class Host(podman.Podman):
    """An engine beside the agent `a`, and a client of the agent `b`."""

    def start_agents(self):
        self.a = self.agent("a", 7800)
        self.b = self.enter_context(Raw(self.agent("b", 7810, "--join", "127.0.0.1:7800").socket))

    def door(self):
        return self.enter_context(ContainersDoor(self.a.socket, self.socket)).ready()

    def shows(self, **states):
        until(lambda: {it.id: it.state for it in self.b.list()} == states, f"{states}")
        return {it.id: it for it in self.b.list()}


@pytest.fixture
def host():
    if lacking := podman.missing():
        pytest.skip(f"missing: {', '.join(lacking)}")
    with Host() as host:
        host.start_agents()
        yield host


def test_the_life_of_a_container(host):
    host.serve()
    door = host.door()
    host.run("box", *WEB, *HEALTH)
    host.shows(box="pending")
    for words, state in ((["true"], "passing"), (["touch", "/sick"], "critical")):
        host("exec", "box", "/bin/busybox", *words)
        host("healthcheck", "run", "box", check=False)  # without systemd no timer does
        host.shows(box=state)
    host("rm", "-f", "box")
    host.shows()

    first = host.run("box", *WEB)
    host.shows(box="passing")
    for word, states in (("pause", {"box": "critical"}), ("unpause", {"box": "passing"})):
        host(word, "box")
        host.shows(**states)
    host("restart", "box")
    second = host.pid("box")
    assert second != first
    until(lambda: [it.lifetime.pid for it in host.b.list()] == [second], "the new process")
    host("stop", "box")
    host.shows()
    host("start", "box")
    host.shows(box="passing")

    door.signal(signal.SIGKILL)
    door.code()
    os.kill(host.pid("box"), signal.SIGKILL)
    host.shows()


def test_restarts_are_no_events(host):
    host.serve()
    for name in ("still", "changed"):
        host.run(name, *WEB)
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
    host("pause", "changed")
    door = host.door()
    one_event("critical")

    host.stop_serving()
    door.line("waiting for the engine")
    host("unpause", "changed")
    host.serve()
    one_event("passing")

    host.a.signal(signal.SIGTERM)
    host.a.code()
    host("pause", "changed")
    host.agent("a", 7800)
    one_event("critical")
    host("unpause", "changed")
    one_event("passing")


def test_settings_are_not_trusted(host):
    marker = host.directory / "ran"
    with Raw(host.a.socket) as root:
        theirs = root.register("web", id="taken", lifetime=["static"])
    user = host.enter_context(
        Running(["setpriv", "--reuid", "4242", "sh", "-c", "echo; exec sleep 600"])
    )
    user.line("^$")
    with Raw(host.a.socket) as root:
        users = root.register("web", id="users", lifetime=["process", user.process.pid])
    host.run("taken", *WEB)
    host.run("users", *WEB)
    host.run("bad", *WEB, "-p", "8081:80", "-l", f"SERVICE_CHECK_HTTP=exec:touch {marker}")
    host.run(
        "good",
        *("-p", "8080:80", "--user", "4243", "--sysctl", "net.ipv4.ip_unprivileged_port_start=0"),
        *("-e", "SERVICE_NAME=shop", "-e", "SERVICE_PASSWORD=secret", "-e", "SERVICE_META_ZONE=a"),
        *("-l", "SERVICE_CHECK_HTTP=/index.html", "-l", f"SERVICE_CHECK_SCRIPT=touch {marker}"),
    )
    host.serve()
    door = host.door()

    found = host.shows(**{"taken": "passing", "users": "passing", "good-80": "passing"})
    host("pause", "good")  # so that the door has made further rounds
    host.shows(**{"taken": "passing", "users": "passing", "good-80": "critical"})

    good = found["good-80"]
    assert (good.service, good.port, good.meta) == ("shop", 8080, {"zone": "a"})
    assert [it["kind"] for it in good.checks] == ["ttl", "http"]
    assert "secret" not in str(good.to_json())
    assert (found["taken"], found["users"], users.owner.uid) == (theirs, users, 4242)
    assert [len(door.about(it)) for it in ("taken", "users", "bad", "good")] == [1, 1, 1, 0]
    assert not marker.exists()


def test_the_search_for_the_engine(host):
    """/run is a private one here, and /var/run leads to it."""

    def search(named=""):
        argv = host.inside(*command(host.a.socket))
        return host.enter_context(Running(argv, {"DOCKER_HOST": named}))

    assert os.path.realpath("/var/run") == "/run"
    waiting = search()
    waiting.line("waiting for the engine at unix:///var/run/docker.sock or unix:///run/podman/")
    host.serve("/run/podman/podman.sock")
    waiting.line("^ready engine=unix:///run/podman/podman.sock ")
    host.serve("/run/docker.sock")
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

"""The image and the Compose example, by the guide's commands. README.md has their needs."""

import re
import shutil
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

from discoagent.core.timing import Timing
from tests.agent.harness import Raw
from tests.lab import docker, images
from tests.lab.documented import block, blocks
from tests.lab.enclosed_engines import EnclosedDocker, EnclosedPodman
from tests.lab.engine import SYSTEM_PATH, Beside, Inside, has_client, lacking
from tests.lab.images import BASE, EXAMPLE, GUIDE
from tests.lab.waiting import until, watched
from tests.package.building import copy_of_project

pytestmark = [pytest.mark.soak, pytest.mark.timeout(1800)]

LEAVING = "Let the agent leave at each stop"
START, UPGRADE, STOP, RESUME, REMOVE, MAKE_KEY = blocks(GUIDE, "Run the agent under Compose")
UP, LIST = START.splitlines()
AGENT, REPLICAS = "discoagent-agent-1", ("discoagent-web-1", "discoagent-web-2")
CHANGE = '"(added|updated|removed)"'
REMOVAL_SECONDS = 2.0
DOCKER = """docker() {{ case $1 in
    compose) file=$3; shift 3; {compose} -f "$file" {added} "$@";;
    run) shift; {client} run --pull=never "$@";;
esac; }}
"""
NEEDED = {
    "/usr/lib/podman/aardvark-dns": "aardvark-dns",
    "docker-compose": "docker-compose of conda-forge",
}


class Host(Beside):
    """A clone of the project, in which `docker` stands for Compose and the engine's client."""

    def __init__(self, engine):
        super().__init__(engine)
        self.clone = copy_of_project(self.directory)
        self._added = []

    def shell(self, script):
        """Return what runs commands in the clone."""
        function = DOCKER.format(
            compose=shutil.which("docker-compose"),
            added=" ".join(f"-f {it}" for it in self._added),
            client=" ".join(self.engine.client),
        )
        argv = ["env", "-i", "-C", self.clone, f"PATH={SYSTEM_PATH}", f"HOME={self.directory}"]
        argv += [f"DOCKER_HOST=unix://{self.engine.socket}", f"BASE={BASE}"]
        return [*argv, "sh", "-ec", function + script]

    def do(self, script):
        """Run commands that have to succeed; return their output."""
        with Inside(self.engine, self.shell(script)) as sh:
            # Without systemd, podman has no timers for health checks.
            while not watched(lambda: sh.process.poll() is not None, 2):
                for name in self.engine("ps", "--quiet").split():
                    restarts = self.engine("inspect", "-f", "{{.RestartCount}}", name, check=False)
                    assert restarts in ("", "0"), self.log(name)
                    self.engine.probe(name)
            assert sh.code() == 0, "\n".join(sh.lines)
        return "\n".join(sh.lines)

    def log(self, name):
        return self.engine.execute("sh", "-c", '"$@" 2>&1', "sh", *self.engine.client, "logs", name)

    def add(self, page, heading):
        """Add the settings below a heading to the Compose file."""
        settings = re.search(rf"(?s)## {heading}\n.*?```yaml\n(.*?)```", page.read_text())[1]
        self._added.append(self.clone / f"added-{len(self._added)}.yaml")
        self._added[-1].write_text(settings)

    def watch(self, socket=None):
        """Return a watcher of `web` that is up to date, by default at the example's agent."""
        volume = self.engine("volume", "inspect", "-f", "{{.Mountpoint}}", "discoagent_socket")
        discoctl = [
            Path(sys.executable).with_name("discoctl"),
            "--socket",
            socket or f"{volume}/agent.sock",
        ]
        watcher = self.start([*discoctl, "watch", "web", "-o", "jsonl"])
        watcher.line('"synced"')
        watcher.known = len(watcher.lines)
        return watcher

    def join_another(self):
        """Start the example in a cluster with an ordinary agent, whose client is `other`."""
        self.do(f"cd examples/container\n{MAKE_KEY}install -m 600 private/cluster.key ../../key")
        self.add(GUIDE, "Several hosts")
        flags = "--bind", "10.0.0.1:7800", "--key-file", f"{self.clone}/key"
        self.seed = self.agent("seed", 7800, *flags)
        self.other = self.enter_context(Raw(self.seed.socket))
        self.do(UP)
        self.await_replicas()

    def await_replicas(self):
        until(lambda: [it.state for it in self.other.list()] == ["passing"] * 2, "both replicas")

    def removal_delay(self, stop):
        """Call `stop`; return how long the other host lists replicas after both have ended."""
        processes = [self.process(it) for it in REPLICAS]
        assert all(map(Path.exists, processes))
        with ThreadPoolExecutor() as pool:
            stopping = pool.submit(stop)
            until(lambda: not any(map(Path.exists, processes)), "the end of the replicas")
            ended = time.monotonic()
            until(lambda: not self.other.list(), "the removal of the replicas")
            delay = time.monotonic() - ended
            stopping.result()
        print(f"removed after {delay:.3f} s")
        return delay

    def process(self, name):
        """Return the directory in /proc of a container's first process."""
        return self.engine.host.path(f"/proc/{self.engine.pid(name)}")


@pytest.fixture(scope="module")
def base(tmp_path_factory):
    if missing := images.missing() + docker.missing() + lacking(NEEDED):
        pytest.skip(f"missing: {', '.join(missing)}")
    return images.base_archive(tmp_path_factory.mktemp("base"))


@pytest.fixture(scope="module", params=["docker", "podman"])
def engine(request, base):
    with {"docker": EnclosedDocker, "podman": EnclosedPodman}[request.param]() as engine:
        images.import_base(engine, base)
        for address in ("10.0.0.1", "10.0.0.5"):
            engine.execute("ip", "address", "add", address, "dev", "lo")
        with serving(engine) as host:
            host.do(UP)  # builds the image
        yield engine


@pytest.fixture
def host(engine):
    with serving(engine) as host:
        yield host


@contextmanager
def serving(engine):
    with Host(engine) as host:
        host.callback(engine.stop_serving)
        engine.serve()
        yield host
        if not engine.socket.exists():  # a test has failed while Docker was stopped
            engine.serve()
        host.do(REMOVE)


only_docker = pytest.mark.parametrize("engine", ["docker"], indirect=True, scope="module")


def test_the_example_runs_by_the_commands_of_the_guide(host):
    engine = host.engine
    host.do(UP)
    listed = host.do(LIST)

    facts = "{{.Config.Hostname}} {{.NetworkSettings.Networks.discoagent_default.IPAddress}}"
    replicas = dict(engine("inspect", "-f", facts, it).split() for it in REPLICAS)
    assert len(replicas) == 2
    for name, address in replicas.items():
        assert re.search(rf"(?m)^(?=.*{name})(?=.*{address}:8000).*passing", listed), listed
    _, *findings = engine("exec", AGENT, "discoctl", "doctor").splitlines()
    assert {it.split()[0] for it in findings} == {"ok"}, findings
    imports = engine("exec", AGENT, "sh", "-c", "PYTHONVERBOSE=1 discoctl ping 2>&1")
    assert set(re.findall(r"code object from .*\.(pyc?)\b", imports)) == {"pyc"}

    with host.watch() as watcher:
        upgrade_without_event(host, UPGRADE, [watcher])
    host.do(REMOVE)
    assert engine("ps", "--all", "--quiet") == engine("volume", "ls", "--quiet") == ""


def upgrade_without_event(host, commands, watchers):
    """Give the agent new code. The watchers' next event must be the later end of a replica."""
    (host.clone / "discoagent" / "newer.py").touch()
    host.do(commands)
    host.engine("exec", AGENT, "python3", "-m", "discoagent.newer")
    time.sleep(Timing().restart_grace)  # what the upgrade has lost would be removed by now
    assert host.do(LIST).count("passing") == 2
    name = host.engine("inspect", "-f", "{{.Config.Hostname}}", REPLICAS[0])

    host.engine("kill", REPLICAS[0])

    for watcher in watchers:
        first = watcher.line(CHANGE, after=watcher.known)
        assert first[1] == "removed", first.string
        assert name in first.string
        assert '"exit' in first.string


@pytest.mark.parametrize("leaves", [False, True], ids=["default", "leave_on_stop"])
def test_an_upgrade_causes_no_event_on_either_host(host, leaves):
    if leaves:
        host.add(GUIDE, LEAVING)
    host.join_another()
    commands = block(GUIDE, LEAVING) if leaves else UPGRADE
    upgrade_without_event(host, commands, [host.watch(), host.watch(host.seed.socket)])


def test_after_the_steps_for_a_stop_another_host_removes_the_instances(host):
    def stop():
        host.do(STOP)
        host.engine.stop_serving()

    host.join_another()

    assert host.removal_delay(stop) < REMOVAL_SECONDS

    host.engine.serve()
    host.do(RESUME)
    host.await_replicas()
    assert host.removal_delay(lambda: host.do(REMOVE)) < REMOVAL_SECONDS
    until(lambda: host.other.states()["host-5"] == "down", "the end of restart_grace")


@only_docker
def test_with_leave_on_stop_the_node_leaves_when_docker_stops(host):
    host.add(GUIDE, LEAVING)
    host.join_another()

    assert host.removal_delay(host.engine.stop_serving) < REMOVAL_SECONDS

    assert host.other.states()["host-5"] == "left"
    host.engine.serve()
    host.await_replicas()


@only_docker
def test_docker_stop_ends_the_commands_that_wait(host):
    """After its timeout Docker would kill them, with the code 137."""
    host.do(f"{UP} agent")
    (template := host.directory / "template").write_text("{{ service('web') }}")
    options = ["-v", "discoagent_socket:/run/discoagent:ro", "-v", f"{template}:/template"]
    for command in ("watch web", "wait web", "listen news", "render /template /tmp/out"):
        name = host.engine("run", "--detach", *options, EXAMPLE, "discoctl", *command.split())
        until(lambda name=name: has_client(host.process(name)), command)

        host.engine("stop", "--time=2", name)

        assert host.engine("wait", name) == "143", command
        host.engine("rm", name)


@only_docker
def test_a_container_beside_the_agent_of_a_host(host):
    engine, socket = host.engine, "/run/discoagent/agent.sock"
    (groups := host.directory / "group").write_text("root:x:0:\ndiscoagent:x:900:\n")
    engine.execute("mount", "--bind", groups, "/etc/group")
    host.callback(engine.execute, "umount", "/etc/group")
    engine.execute("mkdir", "-m", "755", "/run/discoagent")
    host.agent("a", 7800, "--socket", socket)
    asker = host.enter_context(Raw(engine.host.path(socket)))
    command = block(GUIDE, "Let a container register itself")

    host.do(command.replace("IMAGE", f"--detach --rm --name web {EXAMPLE}"))

    (instance,) = until(asker.list, "the instance")
    assert (instance.id, instance.owner.uid) == ("web-8080", 7800)
    engine("stop", "web")
    until(lambda: not asker.list(), "the end of the instance")

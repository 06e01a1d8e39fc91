"""The Compose example, by the commands of the guide. CONTRIBUTING.md says what it needs."""

import re
import shutil
import sys
from pathlib import Path

import pytest

from tests.agent.harness import Raw
from tests.house.project import ROOT
from tests.lab import images, netlab, podman
from tests.lab.documented import blocks
from tests.lab.enclosed_engines import EnclosedPodman
from tests.lab.engine import SYSTEM_PATH, Beside, Inside, lacking
from tests.lab.images import BASE, GUIDE
from tests.lab.waiting import until, watched

SECONDS_MAX = 900
pytestmark = [pytest.mark.soak, pytest.mark.timeout(2 * SECONDS_MAX)]

# The control groups of the containers are below ours, so that our limits hold for them.
OWN_GROUPS = "services: {agent: {cgroup_parent: .}, web: {cgroup_parent: .}}"
DOCKER = """docker() {{ case $1 in
    compose) file=$3; shift 3; {compose} -f "$file" -f added.yaml $MORE "$@";;
    run) shift; {podman} run --pull=never --cgroup-parent=. "$@";;
esac; }}
"""
NEEDED = {
    "/usr/lib/podman/aardvark-dns": "aardvark-dns",
    "docker-compose": "docker-compose of conda-forge",
}


class Host(Beside):
    """A clone of the project, in which `docker` stands for Compose and podman."""

    def prepare(self, archive):
        images.import_base(self.engine, archive)
        self.clone = self.directory / "clone"
        shutil.copytree(ROOT, self.clone, ignore=shutil.ignore_patterns(".*", "__pycache__"))
        (self.clone / "added.yaml").write_text(OWN_GROUPS)
        self.engine.serve()
        until(self.engine.socket.exists, "the API of podman")

    def do(self, script):
        """Run commands that have to succeed; return their output."""
        compose = shutil.which("docker-compose")
        docker = DOCKER.format(compose=compose, podman=" ".join(self.engine.client))
        argv = ["env", "-i", "-C", self.clone, f"PATH={SYSTEM_PATH}", f"HOME={self.directory}"]
        argv += [f"DOCKER_HOST=unix://{self.engine.socket}", f"BASE={BASE}"]
        with Inside(self.engine, [*argv, "sh", "-ec", docker + script]) as sh:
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


@pytest.fixture
def host(tmp_path):
    if missing := netlab.missing() + images.missing() + lacking(NEEDED):
        pytest.skip(f"missing: {', '.join(missing)}")
    archive = images.base_archive(tmp_path)
    with EnclosedPodman() as engine, Host(engine) as host:
        host.prepare(archive)
        yield host


def test_the_example_runs_by_the_commands_of_the_guide(host):
    """Both replicas are listed, a new agent causes no event, and the end of a replica does."""
    start, upgrade, remove, make_key = blocks(GUIDE, "Run the agent under Compose")
    engine, agent = host.engine, "discoagent-agent-1"
    up, listing = start.splitlines()

    host.do(up)
    listed = host.do(listing)
    facts = "{{.Config.Hostname}} {{.NetworkSettings.Networks.discoagent_default.IPAddress}}"
    replicas = dict(engine("inspect", "-f", facts, f"discoagent-web-{n}").split() for n in (1, 2))
    assert len(replicas) == 2
    for name, address in replicas.items():
        assert re.search(rf"(?m)^(?=.*{name})(?=.*{address}:8000).*passing", listed), listed
    _, *findings = engine("exec", agent, "discoctl", "doctor").splitlines()
    assert {it.split()[0] for it in findings} == {"ok"}, findings

    volume = engine("volume", "inspect", "-f", "{{.Mountpoint}}", "discoagent_socket")
    discoctl = [str(Path(sys.executable).with_name("discoctl")), f"--socket={volume}/agent.sock"]
    watcher = host.start([*discoctl, "watch", "web", "-o", "jsonl"])
    watcher.line('"synced"')
    before, former = len(watcher.lines), engine("inspect", "-f", "{{.Id}}", agent)
    host.do(upgrade)
    assert engine("inspect", "-f", "{{.Id}}", agent) != former
    assert host.do(listing).count("passing") == 2

    engine("kill", "discoagent-web-1")
    first = watcher.line('"(added|updated|removed)"', after=before)
    assert first[1] == "removed"
    assert next(iter(replicas)) in first.string
    assert '"exit' in first.string

    watcher.kill()
    host.do(remove)
    assert engine("ps", "--all", "--quiet") == engine("volume", "ls", "--quiet") == ""
    join_another_host(host, make_key, up)


def join_another_host(host, make_key, up):
    """With the guide's secret and settings, the image's agent meets an ordinary one."""
    host.do(f"cd examples/container\n{make_key}install -m 600 private/cluster.key ../../key")
    settings = re.search(r"(?s)### Several hosts.*?```yaml\n(.*?)```", GUIDE.read_text())[1]
    (host.clone / "hosts.yaml").write_text(settings)
    for address in ("10.0.0.1", "10.0.0.5"):
        host.engine.execute("ip", "address", "add", address, "dev", "lo")
    seed = host.agent("seed", 7800, "--bind", "10.0.0.1:7800", "--key-file", f"{host.clone}/key")

    host.do(f"MORE='-f hosts.yaml'\n{up.replace('--build', '')} agent")

    with Raw(seed.socket) as asker:
        until(lambda: asker.states().get("host-5") == "alive", "the container's node")

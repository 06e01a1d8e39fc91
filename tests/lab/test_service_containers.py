"""Applications in a real container, beside a host's agent under its unit."""

from contextlib import contextmanager
from importlib.util import find_spec

import pytest

from discoagent import Disco
from tests.agent.harness import Raw
from tests.house.project import ROOT
from tests.lab import podman
from tests.lab.engine import SYSTEM_PATH
from tests.lab.installed import BIN, LIBRARIES, Installed, binds, files, python
from tests.lab.waiting import DEADLINE, until
from tests.processes import Running
from tests.releases.known import PREVIOUS, checkout
from tests.soak import in_soak

pytestmark = pytest.mark.lab

SHOP = """import os
from wsgiref.simple_server import demo_app
from discoagent import Disco
disco = Disco()
disco.register("shared", port=8002, shared=True, verify=bool(os.environ["VERIFY"]))
os.write(1, b"a worker has registered\\n")
"""
KEY = "/etc/discoagent/cluster.key"  # the two agents run as different users
# The container's root directory is empty but for mounts of the host's programs.
SET_UP = f"""set -e
{BIN}/discoctl keygen {KEY}; cp -p {KEY} /run/other.key
systemd-sysusers; systemd-tmpfiles --create; systemctl start discoagent
systemd-run -q {BIN}/discoagent --config /dev/null --node other --bind 127.0.0.1:7900 \
  --join 127.0.0.1:7800 --socket /run/other.sock --state-dir /run/other --key-file /run/other.key
mkdir -p /run/box/etc; cd /run/box; mkdir -m 1777 tmp; cp /etc/passwd /etc/group etc
for it in bin lib lib64; do ln -s usr/$it $it; done"""
SERVICES = {"leased", "own", "run", "wrapped", "shared"}


def a_host(library, *drop_ins):
    tree = files(*drop_ins, config=f'bind = "127.0.0.1:7800"\nkey_file = "{KEY}"\n') | {
        "/etc/containers/containers.conf": podman.CONTAINERS,
        "/etc/containers/storage.conf": podman.STORAGE.format("vfs"),
        "/srv/shop.py": SHOP,
        "/srv/boxed.py": (ROOT / "tests/lab/boxed.py").read_text(),
    }
    shown = [f"{library}/discoagent:/srv/discoagent", f"{library}/examples/django_chat:/srv/chat"]
    return Installed(tree, binds=[*binds(), *shown])


@contextmanager
def a_container(host, *, verify):
    mounts = (f"-v={it}:{it}:ro" for it in ("/usr", "/opt", "/srv", "/run/discoagent"))
    words = ["run", "--network=none", "--cgroups=no-conmon", "--pids-limit=-1", *mounts]
    words += [f"-e=PYTHONPATH=/srv:/srv/chat:{LIBRARIES}", f"-e=VERIFY={'1' if verify else ''}"]
    words += ["-e=PYTHONSAFEPATH=1"]  # after USR2, `gunicorn/http` would hide the module `http`
    words += ["-e=HOME=/tmp", "--rootfs", "/run/box", python(), "/srv/boxed.py"]
    client = ["env", "-i", f"PATH={SYSTEM_PATH}", "podman"]
    with Running(host.command(*client, *words)) as box:
        box.deadline = DEADLINE
        try:
            yield box
        finally:
            print(*box.lines, sep="\n")
            host.run(*client, "kill", "--all")  # nsenter passes no signal on


@pytest.mark.release_only
@pytest.mark.parametrize(
    ("release", "verify"),
    [(None, False), (PREVIOUS, True), in_soak(None, True), in_soak(PREVIOUS, False)],
    ids=["today", "previous-verify", "today-verify", "previous"],
)
def test_each_use_from_a_container(release, verify, tmp_path):
    """`boxed.py` has the uses. A watcher on another node gets exactly the events that are named."""
    servers = ("gunicorn", "uvicorn", "websockets")
    if lacking := podman.missing() + [it for it in servers if not find_spec(it)]:
        pytest.skip(f"missing: {', '.join(lacking)}")
    library = checkout(release, tmp_path) if release else ROOT
    with a_host(library, *(["10-owners.conf"] if verify else [])) as host:
        host.check("sh", "-c", SET_UP)
        assert bool(host.property("CapabilityBoundingSet")) == verify
        path = str(host.path("/run/other.sock"))
        with a_container(host, verify=verify) as box, Raw(path) as other, Disco(path) as disco:
            box.line("^ready /srv/discoagent/")
            until(
                lambda: {it.service for it in other.list() if it.state == "passing"} == SERVICES,
                "all instances",
            )
            until(lambda: set(disco.presence("room")) == {"alice", "bob"}, "both users")
            with disco.watch_presence("room") as room:
                next(it for it in room if it.kind == "synced")
                restart_upgrade_and_kill(host, box, other)
                assert [next(room).cause[:4] for _ in range(2)] == ["exit", "exit"]
            assert [it.service for it in other.list()] == ["leased"]
            assert box.code() == 137


def restart_upgrade_and_kill(host, box, other):
    events = other.watch()
    pids = {it.instance.service: it.instance.owner.pid for it in events.present()}

    def send(name, service):
        host.check("sh", "-c", f"kill -s {name} {pids[service]}")

    def event():
        it = next(events)
        return it.kind, (it.instance or it.before).service, it.cause.partition(":")[0]

    def workers(count):
        until(lambda: box.lines.count("a worker has registered") == count, f"{count} workers")

    workers(2)
    host.check("systemctl", "restart", "discoagent")
    send("USR2", "shared")
    assert event() == ("updated", "shared", "replaced")
    workers(4)
    send("TTIN", "shared")  # this worker of the old master finds the new one by a `Conflict`
    workers(5)
    send("TERM", "shared")
    status = host.path(f"/proc/{pids['shared']}/status")
    until(lambda: "zombie" in status.read_text(), "the end of the old master")

    send("KILL", "run")
    assert event() == ("removed", "run", "exit")
    send("KILL", "own")  # the container's first process
    ended = {event() for _ in range(3)}
    assert ended == {("removed", it, "exit") for it in ("own", "wrapped", "shared")}

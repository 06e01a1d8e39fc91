"""The installation, upgrade and removal of the agent on a host, as in the README."""

import contextlib
import json
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import msgpack
import pytest

from tests.house.project import ROOT
from tests.lab.booted import Booted
from tests.lab.installed import BIN, PYTHON, binds, python
from tests.lab.waiting import until
from tests.manual.documents import MANUAL

pytestmark = [pytest.mark.lab, pytest.mark.timeout(180)]
WHEELS, LIBRARIES = "/opt/wheels", "/opt/libraries"
FROM_WHEELS = ("--no-index", "--no-deps", "--find-links", WHEELS)  # the libraries are there
NAME, NEWER = "discoagent", "99.1"
SEEN, WATCH = "/run/seen", (f"{BIN}/discoctl", "watch", "-o", "jsonl")
SERVER = """
import signal
from discoagent import Disco
disco = Disco()
disco.register("web", port=80)
signal.pause()
"""


def build(directory: Path, version: str | None = None) -> None:
    """Build a wheel of this project into a directory, with another version if given."""
    copy = directory / "source"
    shutil.copytree(ROOT, copy, ignore=shutil.ignore_patterns(".*", "__pycache__", "tests"))
    if version is not None:
        init = copy / "discoagent" / "__init__.py"
        lines = init.read_text(encoding="utf-8").splitlines()
        at = next(n for n, line in enumerate(lines) if line.startswith("__version__ ="))
        lines[at] = f'__version__ = "{version}"'
        init.write_text("\n".join(lines), encoding="utf-8")
    hatchling = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", str(directory)]
    subprocess.run(hatchling, cwd=copy, check=True, capture_output=True, timeout=60)
    shutil.rmtree(copy)


def install(host: Booted, *options: str) -> None:
    """Install the newest wheel into /opt/discoagent, and its units, by the README's commands."""
    host.check(f"{BIN}/pip", "install", "-q", *FROM_WHEELS, *options, "discoagent")
    host.check(f"{BIN}/discoctl", "install-units")


def libraries() -> list[str]:
    """Return what has to be bound for what the agent imports to be there, and nothing else."""
    here = Path(str(msgpack.__file__)).parents[1]
    return [
        f"{path}:{LIBRARIES}/{path.name}"
        for path in (here / name for name in ("click", "msgpack", "zmq", "pyzmq.libs"))
        if path.exists()
    ]


@contextlib.contextmanager
def prepared(directory: Path, *binds_: str) -> Iterator[Booted]:
    """Boot a host that has a wheel of the project, these libraries, and an empty environment."""
    build(directory)
    shown = [f"{directory}:{WHEELS}", *binds_]
    shown += [it for it in binds() if it.endswith(f":{PYTHON}")]
    with Booted({}, binds=shown) as host:
        host.check(python(), "-m", "venv", "/opt/discoagent")
        (site,) = host.path("/opt/discoagent/lib").glob("python3.*/site-packages")
        (site / "libraries.pth").write_text(f"{LIBRARIES}\n")
        yield host


def seen(host: Booted) -> list[tuple[str, str | None]]:
    """Return what the watch on the host has printed: each event's kind and service."""
    file = host.path(SEEN)
    text = file.read_text(encoding="utf-8") if file.exists() else ""
    events = map(json.loads, text.split("\n")[:-1])  # whole lines
    return [(it["kind"], it["instance"] and it["instance"]["service"]) for it in events]


def running(host: Booted) -> list[str]:
    """Return the command lines of all that runs on the host from /opt/discoagent."""
    found = []
    for path in host.path("/proc").glob("[0-9]*/cmdline"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has ended
            found.append(path.read_text(encoding="utf-8").replace("\0", " "))
    return [line for line in found if "/opt/discoagent" in line]


@pytest.mark.release_only
def test_a_stay(tmp_path: Path) -> None:
    """From nothing to nothing; the upgrade is no event."""
    with prepared(tmp_path, *libraries()) as host:
        install(host)
        host.check(f"{BIN}/discoctl", "init", "--keygen")
        host.check("systemctl", "enable", "--quiet", "--now", "discoagent")
        before = json.loads(host.check(f"{BIN}/discoctl", "status", "-o", "json"))
        found = json.loads(host.check(f"{BIN}/discoctl", "doctor", "-o", "json"))
        assert {it["state"] for it in found} == {"ok"}
        assert host.check("systemctl", "is-enabled", "discoagent") == "enabled\n"

        host.check("systemd-run", "-q", "--unit=web", f"{BIN}/python", "-c", SERVER)
        until(lambda: host.run(f"{BIN}/discoctl", "list", "web").returncode == 0, "web to be there")
        told = ["-p", f"StandardOutput=file:{SEEN}", "-p", "StandardError=journal"]
        host.check("systemd-run", "-q", "--unit=watch", *told, *WATCH)
        until(lambda: seen(host)[-1:] == [("synced", None)], "the present to be seen")
        build(tmp_path, NEWER)
        install(host, "--upgrade")
        host.check("systemctl", "restart", "discoagent")
        after = json.loads(host.check(f"{BIN}/discoctl", "status", "-o", "json"))
        assert after["version"] == NEWER != before["version"]
        host.check(f"{BIN}/discoctl", "register", "last", "--ttl", "1h")
        until(lambda: ("added", "last") in seen(host), "what was registered last")
        assert seen(host) == [("added", "web"), ("synced", None), ("added", "last")]

        host.check("systemctl", "enable", "--quiet", "discoagent-register@web")
        host.check("systemctl", "stop", "web", "watch")
        assert len(running(host)) == 1
        host.check(f"{BIN}/discoctl", "leave")
        host.check(f"{BIN}/discoctl", "uninstall-units")
        host.check("rm", "-r", "/opt/discoagent")
        assert running(host) == []
        assert list(host.path("/etc/systemd/system").rglob("discoagent*")) == []
        for listing in (["list-unit-files"], ["list-units", "--all"]):
            assert host.run("systemctl", *listing, "--no-legend", "discoagent*").stdout == ""
        assert not host.path("/run/discoagent/agent.sock").exists()


@pytest.mark.release_only
def test_a_unit_that_could_not_start_is_announced(tmp_path: Path) -> None:
    """`install-units` warns exactly if systemd cannot run the program, and names the path."""

    def warning(discoctl: str = f"{BIN}/discoctl") -> str:
        done = host.run("sh", "-c", f"umask 027; {discoctl} install-units")
        assert done.returncode == 0, done.stderr
        warned = "would not start" in done.stderr
        assert warned == bool(host.run("systemctl", "restart", "discoagent").returncode)
        host.check("systemctl", "stop", "discoagent")
        return done.stderr if warned else ""

    with prepared(tmp_path, *libraries()) as host:
        host.expects_internal_error = True  # Python cannot import what it may not read
        host.check(
            "sh", "-c", f'umask 027; exec {BIN}/pip "$@"', "-", "install", *FROM_WHEELS, NAME
        )
        assert "mode 750 excludes the user discoagent" in warning()
        host.check("chmod", "-R", "a+rX", "/opt/discoagent")
        assert warning() == ""

        host.check("chmod", "750", "/opt/discoagent")
        assert "cannot use /opt/discoagent, whose mode 750" in warning()
        host.check("chgrp", "discoagent", "/opt/discoagent")
        assert warning() == ""

        # The interpreter is reached through a home directory, as with pyenv and uv.
        (link,) = (it for it in host.path(BIN).glob("python*") if it.readlink().is_absolute())
        host.check("install", "-d", "/home/eve")
        host.check("ln", "-s", python(), "/home/eve/python")
        host.check("ln", "-sf", "/home/eve/python", f"{BIN}/{link.name}")
        assert "has no access to /home/eve/python " in warning()

        user = f"env PYTHONUSERBASE=/home/eve/.local PYTHONPATH={LIBRARIES}"
        user += " PIP_BREAK_SYSTEM_PACKAGES=1"
        (pip,) = host.path("/opt/discoagent/lib").glob("python3.*/site-packages/pip")
        pip = Path("/", pip.relative_to(host.path("/")))
        options = ["--user", "--ignore-installed", *FROM_WHEELS]
        host.check(*user.split(), python(), str(pip), "install", *options, NAME)
        assert "/home/eve/.local/bin/discoagent " in warning(
            f"{user} /home/eve/.local/bin/discoctl"
        )
        assert "path=/home/eve/.local/bin/discoagent " in host.check(
            "systemctl", "show", "-p", "ExecStart", "discoagent"
        )


# There is no container.
STAND_INS = """
set -eu
PATH=/usr/local/bin:$PATH
cd "$(mktemp -d)"
docker() { test -e /run/discoagent/agent.sock; }
"""


@pytest.mark.release_only
def test_a_host_is_set_up_by_the_documented_commands(tmp_path: Path) -> None:
    """Those of the manual for pip, in order: each succeeds."""
    operating, containers = (
        (MANUAL / f"{it}.md").read_text() for it in ("operating", "containers")
    )
    by_itself = containers.split("\n## Let a container register itself\n")[1].split("\n## ")[0]
    with_pip = operating.split("\n## Install with pip\n")[1].split("\n## Joining without")[0]
    script = commands(with_pip + by_itself)
    with prepared(tmp_path, f"{Path(str(msgpack.__file__)).parents[1]}:{LIBRARIES}") as host:
        host.check(f"{BIN}/pip", "install", "-qI", *FROM_WHEELS, "discoagent")
        host.check("bash", "-c", "\n".join([STAND_INS, *script]))
        assert host.check("systemctl", "is-active", "discoagent") == "active\n"


def commands(page: str) -> list[str]:
    """Return the commands in the `sh` blocks, except for pip: the package is from a wheel here."""
    blocks = re.findall(r"^```sh\n(.*?)^```", page, re.MULTILINE | re.DOTALL)
    lines = "".join(blocks).splitlines()
    return [
        re.sub(r" {2,}#.*", "", it) for it in lines if not re.search("-m venv|^export PATH", it)
    ]

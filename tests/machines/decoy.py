"""Runs a command beside a decoy of an installed agent, and fails if anything uses the decoy.

    python decoy.py COMMAND...

`.ci/machines` starts it as root in namespaces with a private /etc, /run and /var/lib. It is their
first process, and reaps no orphans, like `sleep infinity` in a container.
"""

import ctypes
import os
import select
import shutil
import socket
import struct
import subprocess
import sys
from collections import Counter
from pathlib import Path

UNITS = Path(__file__).parents[2] / "systemd"
DIRECTORIES = [Path(it, "discoagent") for it in ("/etc", "/var/lib", "/run")]
PORTS = (7800, 7801, 7802, 8500, 8502, 8600, 8700)
IN_ALL_EVENTS = 0xFFF  # inotify(7)
EVENT = struct.Struct("iIII")


def install():
    """Create the files, the user and the enabled units of an installation."""
    for directory in DIRECTORIES:
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir()
    config, state, _ = DIRECTORIES
    # The configuration is invalid, so that a test that reads it fails and shows its name.
    (config / "agent.toml").write_text("a_test_has_read_the_installed_configuration = true\n")
    for file in (config / "cluster.key", state / "agent.db", state / "lock"):
        file.touch()
    wanted = Path("/etc/systemd/system/multi-user.target.wants")
    wanted.mkdir(parents=True, exist_ok=True)
    for unit in UNITS.glob("*.service"):
        for place in (wanted, wanted.parent):
            (place / unit.name).unlink(missing_ok=True)
        (wanted / unit.name).symlink_to(shutil.copy(unit, wanted.parent))
    user = "getent passwd discoagent || useradd --system --no-log-init --user-group discoagent"
    subprocess.run(user, shell=True, check=True)


def listen():
    path = DIRECTORIES[-1] / "agent.sock"
    local = socket.create_server(str(path), family=socket.AF_UNIX)
    path.chmod(0o666)
    return [local, *(socket.create_server(("127.0.0.1", it)) for it in PORTS)]


class Files:
    """Reports each use of a file in the decoy's directories."""

    def __init__(self):
        libc = ctypes.CDLL(None)
        self._fd = libc.inotify_init1(os.O_CLOEXEC)
        self._watched = {
            libc.inotify_add_watch(self._fd, bytes(it), IN_ALL_EVENTS): it for it in DIRECTORIES
        }
        assert -1 not in self._watched

    def fileno(self):
        return self._fd

    def used(self):
        events, at = os.read(self._fd, 65_536), 0
        while at < len(events):
            watch, _, _, size = EVENT.unpack_from(events, at)
            at += EVENT.size + size
            yield f"{self._watched.get(watch)}/{events[at - size : at].rstrip(bytes(1)).decode()}"


def main(argv):
    mounts = {Path(it.split()[1]) for it in Path("/proc/mounts").read_text().splitlines()}
    if os.getpid() != 1 or not all(it.parent in mounts for it in DIRECTORIES):
        sys.exit("the decoy would replace this machine's installation: use .ci/machines")
    install()
    listeners, files, uses = listen(), Files(), Counter()
    with subprocess.Popen(argv) as command:
        ready = True
        while command.poll() is None or ready:
            ready = select.select([files, *listeners], [], [], 0.5)[0]
            for each in ready:
                if each is files:
                    uses.update(files.used())
                else:
                    each.accept()[0].close()
                    uses[f"a connection to {each.getsockname()}"] += 1
    for what, times in uses.items():
        print(f"the tests used the installed agent: {what} ({times} times)")
    return command.returncode or bool(uses)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

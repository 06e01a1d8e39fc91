"""An engine of containers in namespaces of its own, with one image, which needs no registry."""

import contextlib
import os
import shutil
import subprocess
from contextlib import ExitStack
from pathlib import Path

from tests.agent.harness import scratch_directory
from tests.doors.containers.door import ContainersDoor
from tests.lab.waiting import DEADLINE
from tests.processes import Running, agent

IMAGE = "localhost/box"
SERVER = ("/bin/sh", "-c", "trap exit TERM; /bin/busybox httpd -f -p 80 -h / & wait")
SYSTEM_PATH = "/usr/sbin:/usr/bin:/sbin:/bin"
# The new /run hides the sockets of this machine's engines. While the shell waits, it reaps orphans.
SET_UP = """set -e
ip link set lo up
for it in /run /var/lib /var/cache /dev/shm; do mount -t tmpfs tmpfs $it; done
mkdir -p /run/podman /run/image/bin; cd /run/image
cp "$(command -v busybox)" bin; ln -s busybox bin/sh; echo hello >index.html
tar -cf /run/image.tar .
echo ready; cat; exit"""


def lacking(packages):
    """Name those of these commands that are not here, each with its package."""
    return [f"{it} (package {package})" for it, package in packages.items() if not shutil.which(it)]


class Engine(ExitStack):
    """An engine that serves on `socket`. Leaving the block removes all its containers.

    A subclass has `set_up`, `serve`, `stop_serving`, `probe` and `remove_all`.
    """

    has_own_pids = False
    run_options = ()

    def __enter__(self):
        with ExitStack() as undo:
            undo.push(super().__exit__)
            self.directory = self.enter_context(scratch_directory())
            self.socket = self.directory / "engine"
            self.client = []  # the command line of the engine's client
            self._ids = []
            self.boot()
            undo.pop_all()
        return self

    def boot(self):
        """Make the namespaces, and set the engine up in them."""
        pids = ["--pid", "--mount-proc", "--kill-child"] if self.has_own_pids else []
        argv = ["unshare", "--net", "--mount", *pids, "env", "-i", f"PATH={SYSTEM_PATH}"]
        holder = Running([*argv, "sh", "-c", SET_UP], stdin=subprocess.PIPE)
        self.enter_context(holder).line("^ready$")
        self.callback(holder.code)
        self.callback(holder.process.stdin.close)
        (self.holder,) = children(holder) if self.has_own_pids else [holder.process.pid]
        self.set_up()
        self.callback(self._clear)
        self("import", "/run/image.tar", IMAGE)

    def inside(self, *argv):
        """Return what runs a command in the engine's namespaces."""
        pids = ["-p"] if self.has_own_pids else []
        return ["nsenter", "-t", str(self.holder), "-n", "-m", *pids, "--wd=.", *argv]

    def execute(self, *argv, check=True):
        """Run a command in the engine's namespaces, and return its output."""
        done = subprocess.run(
            self.inside(*argv), capture_output=True, text=True, timeout=DEADLINE, check=False
        )
        assert done.returncode == 0 or not check, done.stderr
        return done.stdout.strip()

    def __call__(self, *words, check=True):
        """Run the engine's client, and return its output."""
        return self.execute(*self.client, *words, check=check)

    def run(self, name, *options, command=SERVER):
        """Start a web server on port 80 of a container; return its pid."""
        # Its control group is below ours, so that our limits hold for it.
        own = ["-d", "--pull=never", "--cgroup-parent=.", *self.run_options, "--name", name]
        self._ids.append(self("run", *own, *options, IMAGE, *command))
        return self.pid(name)

    def pid(self, name):
        """Return the pid of a container, as it is in the engine's namespace."""
        return int(self("inspect", "-f", "{{.State.Pid}}", name))

    def kill(self, pid, name):
        """Send the signal with this name to a process of the engine's namespace."""
        self.execute("sh", "-c", f"kill -s {name} {pid}")

    def _clear(self):
        self.remove_all()
        groups = (name for _, names, _ in os.walk("/sys/fs/cgroup") for name in names)
        assert [it for it in groups if it.removeprefix("libpod-") in self._ids] == []


class Beside(ExitStack):
    """Programs in the namespaces of an engine, which end with the block."""

    def __init__(self, engine):
        super().__init__()
        self.engine = engine
        self.directory = self.enter_context(scratch_directory())

    def start(self, argv, environ=None):
        return self.enter_context(Inside(self.engine, argv, environ))

    def agent(self, node, port, *flags):
        """Start an agent; its socket is NODE.sock in `directory`."""
        own = ["--config", "/dev/null", "--node", node, "--bind", f"127.0.0.1:{port}"]
        own += ["--socket", f"{self.directory}/{node}.sock"]
        own += ["--state-dir", f"{self.directory}/{node}"]
        started = self.start(agent(*own, *flags))
        started.line("^ready ")
        started.socket = f"{self.directory}/{node}.sock"
        return started


class Inside(Running):
    """A process in the namespaces of an engine."""

    def __init__(self, engine, *arguments, **options):
        self._engine = engine
        super().__init__(*arguments, **options)

    def _start(self, argv, environ, stdin):
        return super()._start(self._engine.inside(*argv), environ, stdin)

    def signal(self, number):
        """nsenter forks to enter a pid namespace, and passes no signal on to its child."""
        is_forked = self._engine.has_own_pids and self.process.poll() is None
        if not (is_forked and (forked := children(self))):
            super().signal(number)
            return
        self.expect_end(-number)
        with contextlib.suppress(ProcessLookupError):
            os.kill(forked[0], number)


class DoorInside(Inside, ContainersDoor):
    """`discoagent-containers` in the namespaces of an engine."""


def has_client(process):
    """Return whether the `discoctl` at this path in /proc has got as far as to open a socket."""
    return any(it.is_socket() for it in Path(process, "fd").iterdir())


def children(running):
    """Return the pids of a process's children."""
    pid = running.process.pid
    return [int(it) for it in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]

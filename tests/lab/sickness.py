"""A host that is sick but not dead, and what must hold for its services meanwhile.

    with sick_pair() as pair:
        pair.start()
        with pair.unharmed_by(pair.host.users_hang(), cause="lookup of users"):
            ...  # whatever else makes the agent meet the sickness

The sick host is a mount namespace, so the machine's own mounts and settings stay as they are. Its
programs use the machine's loopback.
"""

import os
import re
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from discoagent import Disco
from tests.agent.harness import NO_DOORS, AgentProcess, own_loopback, scratch_directory, start_agent
from tests.doors.dns_door import DnsDoor
from tests.doors.door import HttpDoor
from tests.house.project import ROOT
from tests.waiting import DEADLINE, wait_until

SOURCE = Path(__file__).with_name("sick_source.c")
REMOTE, TEAM = 4321, 4322  # the user that only this source knows, and its second group
# No `dns`: no query may leave the machine.
NSSWITCH = "passwd: files sick\ngroup: files sick\nhosts: files sick\n"
TIMING = {
    "timing.heartbeat_interval": "250ms",
    "timing.suspect_after": "2s",
    "timing.down_after": "3250ms",
    "timing.restart_grace": "3500ms",
}
SICK_SECONDS = 6.0  # by then a peer has removed the instances of an agent that stands still
ANSWER_SECONDS = 2.0  # for each query, and for the removal of a killed process on the peer
WITNESSES = ("static", "leased", "doomed")  # the ids of the instances of `witness`


def build_source(directory, flags):
    """Compile `sick_source.c` into a directory; return the library. It looks for its `flags`."""
    library = Path(directory) / "libnss_sick.so.2"
    compiler = ["gcc", "-shared", "-fPIC", f'-DFLAGS="{flags}"', "-o", library, SOURCE]
    subprocess.run(compiler, check=True)
    return library


class SickHost:
    """A mount namespace whose users, groups and host names also come from `sick_source.c`."""

    def __init__(self, directory):
        self.directory = directory
        build_source(directory, directory)
        (directory / "nsswitch.conf").write_text(NSSWITCH)
        hold = 'mount --bind "$0" /etc/nsswitch.conf && echo up && exec cat'
        self._holder = subprocess.Popen(
            ["unshare", "--mount", "sh", "-c", hold, directory / "nsswitch.conf"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        assert self._holder.stdout.readline() == b"up\n"

    def close(self):
        """End the namespace; its mounts go with the last program in it."""
        self._holder.communicate()

    def command(self, *argv):
        """Return the command line that runs a program on this host, in the project's directory."""
        enter = ["nsenter", f"--target={self._holder.pid}", "--mount", f"--wdns={ROOT}"]
        return [*enter, "env", f"LD_LIBRARY_PATH={self.directory}", *map(str, argv)]

    def path(self, path):
        """Return the path by which the test reaches a file of this host."""
        return Path(f"/proc/{self._holder.pid}/root{path}")

    def run(self, *argv, **options):
        """Run a program on this host, such as `mount` or `fsfreeze`, and return its output."""
        done = subprocess.run(self.command(*argv), check=True, stdout=subprocess.PIPE, **options)
        return done.stdout.decode()

    def inside(self, kind, wrapper=()):
        """Return a subclass of a kind of `Running`, whose programs run on this host."""
        command = self.command

        class Inside(kind):
            def _start(self, argv, environ, stdin):
                return super()._start(command(*wrapper, *argv), environ, stdin)

            def _may_fork(self, argv, environ):
                return False

        Inside.__name__ = f"sick {kind.__name__}"
        return Inside

    def users_hang(self, fail_after=None):
        """Let lookups of users and groups wait during a block, or fail after so many seconds."""
        return self._flag("users", fail_after)

    def users_answer_after(self, seconds):
        """Let lookups of users and groups be slow but correct during a block."""
        return self._flag("users", f"{seconds} answer")

    def names_hang(self, fail_after=None):
        """Do the same to the lookups of all host names that /etc/hosts lacks."""
        return self._flag("hosts", fail_after)

    @contextmanager
    def _flag(self, name, seconds):
        flag = self.directory / name
        flag.write_text("" if seconds is None else str(seconds))
        try:
            yield
        finally:
            flag.unlink()

    def mount_hangs(self, directory):
        """Let a directory of this host hang during a block."""
        return hung_mount(self.run, directory)


@contextmanager
def hung_mount(run, directory):
    """Cover a directory with a FUSE file system that has no server; `run` enters its host."""
    device = os.open("/dev/fuse", os.O_RDWR)
    try:
        options = f"fd={device},rootmode=40000,user_id=0,group_id=0,allow_other"
        run("mount", "-ic", "-t", "fuse", "-o", options, "hung", directory, pass_fds=[device])
    except BaseException:
        os.close(device)
        raise
    try:
        yield
    finally:
        os.close(device)  # whatever waits gets an error now
        run("umount", "-icl", directory)


@contextmanager
def loop_device(image):
    """Make a small ext4 file system in a file; yield its device, for a host to mount."""
    subprocess.run(["mkfs.ext4", "-q", image, "96M"], check=True, stdout=subprocess.DEVNULL)
    attach = ["losetup", "--find", "--show", image]
    device = subprocess.run(attach, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()
    try:
        yield device
    finally:
        subprocess.run(["losetup", "--detach", device], check=True)  # when its last mount ends


@contextmanager
def frozen(run, mount):
    """Let each write to a file system wait during a block, as a snapshot does."""
    run("mountpoint", "-q", mount)  # never the machine's own
    run("fsfreeze", "--freeze", mount)
    try:
        yield
    finally:
        run("fsfreeze", "--unfreeze", mount)


class SickPair:
    """Two real agents: `sick` on the `host`, with both doors, and its healthy `peer`."""

    def __init__(self, host, ending):
        self.host, self.directory = host, host.directory
        self._ending = ending
        self.sick = self.peer = None

    def start(self, settings=None, arguments=(), *, of_peer=(), **options):
        """Start everything. `of_peer` are the peer's arguments, the rest those of `start_sick`."""
        peer = {"bind": f"{own_loopback()}:0", "settings": TIMING, "arguments": of_peer}
        self.peer = self._keep(start_agent(self.directory, "peer", **peer))
        self.start_sick(settings, arguments, **options)
        self.dns = self._keep(self.host.inside(DnsDoor)(self.sick.socket))
        self.http = self._keep(self.host.inside(HttpDoor)(self.sick.socket))
        self.dns.ready()
        self.disco = self._ending.enter_context(closing(Disco(self.sick.socket, timeout=DEADLINE)))

    def start_sick(self, settings=None, arguments=(), *, wrapper=(), **options):
        """Start the sick agent, or start it again after its end, and wait until it is ready.

        `wrapper` comes before its command line; `options` are those of `AgentProcess`.
        """
        bind = self.sick.bind if self.sick else f"{own_loopback()}:0"
        flags = ["--bind", bind, "--cluster", "test", "--join", self.peer.bind, *arguments]
        flags += [f"--set={k}={v}" for k, v in (NO_DOORS | TIMING | (settings or {})).items()]
        kind = self.host.inside(AgentProcess, wrapper)
        self.sick = self._keep(kind(self.directory, "sick", flags, **options))
        self.sick.wait_ready()

    def _keep(self, running):
        def show_log(kind, *_):
            if kind is not None:
                print(f"--- log of {type(running).__name__}", *running.lines, sep="\n")

        self._ending.push(show_log)
        return self._ending.enter_context(running)

    @contextmanager
    def unharmed_by(self, sickness, *, cause, seconds=SICK_SECONDS, changing=()):
        """Run a block during a `sickness`, which is a context manager that lasts `seconds` or more.

        Meanwhile the sick host answers all queries, and its `doctor` has a finding that matches
        `cause`. The peer sees no event, other than the removal of a process that is killed
        and those of the services in `changing`.
        """
        doomed = subprocess.Popen([sys.executable, "-S", "-c", "input()"], stdin=subprocess.PIPE)
        with doomed, closing(Disco(self.sick.socket)) as owner, self.peer.raw() as observer:
            try:
                lifetimes = ({"static": True}, {"ttl": 3}, {"pid": doomed.pid, "hold": False})
                for port, (name, lifetime) in enumerate(zip(WITNESSES, lifetimes, strict=True), 1):
                    owner.register("witness", id=name, port=port, **lifetime)
                wait_until(lambda: len(observer.list("witness")) == len(WITNESSES))
                wait_until(lambda: len(self.dns.ask("witness.service", "SRV").answer[0]) == 3)
                events = observer.watch()
                events.present()
                with sickness, self._queried():
                    end = time.monotonic() + seconds
                    yield
                    time.sleep(max(end - time.monotonic() - ANSWER_SECONDS, 0))
                    doomed.kill()
                    wait_until(lambda: len(observer.list("witness")) == 2, ANSWER_SECONDS)
                    time.sleep(max(end - time.monotonic(), 0))
                    findings = [": ".join(it) for it in self.sick.findings()]
                    assert any(re.search(cause, it) for it in findings), findings
            finally:
                doomed.kill()
            owner.register("last")  # so that the peer has all earlier events
            seen = []
            while (it := next(events)).instance is None or it.instance.service != "last":
                about = it.instance or it.before
                if about is None or about.service not in changing:
                    seen.append((it.kind, about and about.name))
            assert seen == [("removed", "witness/doomed@sick")]
            owner.deregister("witness/static")
        with self.peer.raw() as observer:  # so that a test may go on with another sickness
            wait_until(lambda: not observer.list("witness", "last"))

    @contextmanager
    def _queried(self):
        """Ask the sick host in every way during a block; each answer must be right and prompt."""
        over, faults = threading.Event(), []
        queries = {
            "list": lambda: len(self.disco.list("witness")) >= 2,
            "resolve": lambda: self.disco.resolve("witness").id in WITNESSES,
            "HTTP": lambda: b'"leased"' in self.http.ask("/v1/instances?service=witness").body,
            "DNS": lambda: len(self.dns.ask("witness.service", "SRV").answer[0]) >= 2,
        }

        def ask():
            while not (faults or over.wait(0.1)):
                for name, query in queries.items():
                    began = time.monotonic()
                    try:
                        if not query():
                            faults.append(f"{name} had a wrong answer")
                    except Exception as error:  # noqa: BLE001 - the test's thread reports it
                        faults.append(f"{name} failed: {error!r}")
                    if (took := time.monotonic() - began) > ANSWER_SECONDS:
                        faults.append(f"{name} took {took:.1f} s")

        asker = threading.Thread(target=ask)
        asker.start()
        try:
            yield
        finally:
            over.set()
            asker.join()
        assert faults == []


@contextmanager
def sick_host():
    """Make a `SickHost` in a scratch directory."""
    with scratch_directory() as directory, closing(SickHost(directory)) as host:
        yield host


@contextmanager
def sick_pair():
    """Make a `SickPair` that is not started yet, so that a test can prepare files and mounts."""
    with sick_host() as host, ExitStack() as ending:
        yield SickPair(host, ending)

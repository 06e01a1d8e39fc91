"""The running processes that own or wrap entries, or are clients: each has a pidfd.

A pidfd wakes the event loop when the process ends. It always refers to the same process, so while
it is open the pid cannot be confused, and the data about the process can be cached.
"""

import asyncio
import errno
import os
import resource
from collections.abc import Callable
from contextlib import ExitStack

from discoagent.agent.host import credentials, exit_status
from discoagent.core.entry import CauseWord, Key
from discoagent.core.limits import OWNER_IDENTITY_BYTES
from discoagent.errors import AgentUnavailable, Refused
from discoagent.model.instance import pack_actor
from discoagent.quota import Quota
from discoagent.syscalls import has_ended, pidfd_open

FACTS_KEPT = 1.0  # seconds until executable and unit are read again: both may change


class Process:
    """A running process, and the entries that depend on it.

    `keys` are the entries that end with it. `wrapped` are those for which it reports how their
    process ended. Both are in the order of registration.
    """

    __slots__ = (
        "actor",
        "cause",
        "facts",
        "fd",
        "keys",
        "looked_up",
        "owner",
        "uid",
        "wrapped",
    )

    def __init__(self, facts: credentials.ProcessFacts, fd: int, boot: str, now: float) -> None:
        self.fd = fd
        self.uid = facts.uid  # as it was first: a process may change its user
        self.cause = CauseWord.EXIT  # its exit status, if known
        self.keys: dict[Key, None] = {}
        self.wrapped: dict[Key, None] = {}
        self.learn(facts, boot, now)

    def learn(self, facts: credentials.ProcessFacts, boot: str, now: float) -> None:
        """Update the data about the process; owner and actor are packed once for all entries."""
        self.facts = facts
        self.looked_up = now
        self.owner = credentials.process_owner(facts, boot)
        self.actor = pack_actor(facts.owner)

    @property
    def identity(self) -> bytes:
        """The first bytes of the packed owner, which are unique."""
        return self.owner[:OWNER_IDENTITY_BYTES]

    def ending(self) -> str:
        """Return the word of the cause for its end, as far as the kernel reports it."""
        return exit_status.cause(self.facts.pid, self.facts.start, self.fd)

    def ended(self) -> bool:
        """Ask the kernel whether the process has ended: the event loop may not know it yet."""
        return has_ended(self.fd)


def require_pidfds() -> None:
    """Raise Refused if there are no pidfds here: every process would seem to have ended."""
    try:
        os.close(pidfd_open(os.getpid()))
    except OSError as error:
        if error.errno not in (errno.ENOSYS, errno.EPERM):
            raise
        raise Refused(
            f"the agent cannot see when a process ends (pidfd_open: {error.strerror}): it needs "
            "Linux 5.3 or newer and, in a container, a seccomp profile that permits this call, "
            "such as that of Docker 20.10"
        ) from None


class Processes:
    """All known processes that are running."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        on_end: Callable[[Process], None],
        boot: str | None = None,
    ) -> None:
        """`on_end` is called once for each process when it ends."""
        self._loop = loop
        self._on_end = on_end
        self._boot = credentials.boot_id() if boot is None else boot
        self._by_pid: dict[int, Process] = {}
        self._by_identity: dict[bytes, Process] = {}
        files, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        self._places = Quota[int](files // 4)

    def __len__(self) -> int:
        return len(self._by_pid)

    def find(self, pid: int, *, restored: bool = False) -> Process | None:
        """Return the running process with this pid, or None.

        Raises AgentUnavailable if its user has too many of them; `restored`: it had a place before.
        """
        process = self._by_pid.get(pid)
        if process is None:
            return self._open(pid, restored=restored)
        now = self._loop.time()
        if now - process.looked_up > FACTS_KEPT:
            facts = credentials.facts(pid)
            if facts is None or facts.start != process.facts.start:
                return None  # it has ended; its pidfd reports that soon
            process.learn(facts, self._boot, now)
        return process

    def living(self, pid: int) -> Process | None:
        """Like `find`, but ask the kernel first.

        If the known process has ended, its end is reported now. The pid may already belong to
        another process, which is then returned.
        """
        held = self._by_pid.get(pid)
        if held is not None and held.ended():
            self._on_readable(held)
        return self.find(pid)

    def owning(self, owner: bytes) -> Process | None:
        """Return the running process that a packed owner refers to, or None."""
        return self._by_identity.get(owner[:OWNER_IDENTITY_BYTES])

    def close(self) -> None:
        """Forget all processes without reporting their end."""
        for process in list(self._by_pid.values()):
            self._drop(process)

    def _open(self, pid: int, *, restored: bool) -> Process | None:
        try:
            fd = pidfd_open(pid)
        except OSError as error:
            if lack := credentials.no_descriptor(error):
                raise lack from None
            return None  # it has ended, or the pid is that of a thread
        with ExitStack() as unless_used:
            unless_used.callback(os.close, fd)
            facts = credentials.facts(pid)
            if facts is None or has_ended(fd):  # then the pid may have been reused since
                return None
            if not (restored or self._places.allows(facts.uid)):
                raise AgentUnavailable(
                    f"uid {facts.uid} has {self._places.held(facts.uid)} processes that use this "
                    "agent, the maximum for one user at the moment",
                    kind="limit",
                )
            unless_used.pop_all()
        process = Process(facts, fd, self._boot, self._loop.time())
        self._places.add(process.uid)
        self._by_pid[pid] = process
        self._by_identity[process.identity] = process
        self._loop.add_reader(fd, self._on_readable, process)
        return process

    def _on_readable(self, process: Process) -> None:
        if process.keys:
            process.cause = process.ending()
        self._drop(process)
        self._on_end(process)

    def _drop(self, process: Process) -> None:
        self._loop.remove_reader(process.fd)
        os.close(process.fd)
        self._places.give_back(process.uid)
        del self._by_pid[process.facts.pid]
        del self._by_identity[process.identity]

"""The fields of /proc/PID/stat and /proc/PID/status, by name.

To `stat_of` and `start_of`, a process that cannot be read is gone. Callers that must know the cause
read the files themselves. proc_pid_stat(5) and proc_pid_status(5) describe the fields.
"""

import os

_FORKED_WITHOUT_EXEC = 0x40  # PF_FORKNOEXEC


class Stat:
    """The content of /proc/PID/stat."""

    __slots__ = ("_fields", "_head")

    def __init__(self, content: bytes) -> None:
        # The name in parentheses may have any characters: split only the text after the last one.
        self._head, _, tail = content.rpartition(b")")
        self._fields = tail.split()

    @property
    def name(self) -> bytes:
        """The name of the program, which the kernel shortens."""
        return self._head.partition(b"(")[2]

    @property
    def is_runnable(self) -> bool:
        """True if it runs, or waits only for a processor."""
        return self._fields[0] == b"R"

    @property
    def is_asleep(self) -> bool:
        """True if it waits for an event in the kernel."""
        return self._fields[0] == b"S"

    @property
    def is_zombie(self) -> bool:
        """True if it has ended, and its parent has not waited for it yet."""
        return self._fields[0] == b"Z"

    @property
    def has_ended(self) -> bool:
        """True if it is a zombie, or is being removed."""
        return self._fields[0] in b"ZX"

    @property
    def parent(self) -> int:
        """The pid of its parent."""
        return int(self._fields[1])

    @property
    def group(self) -> int:
        """The id of its process group."""
        return int(self._fields[2])

    @property
    def forked(self) -> bool:
        """True if it has not executed a program since it was forked."""
        return bool(int(self._fields[6]) & _FORKED_WITHOUT_EXEC)

    @property
    def start(self) -> int:
        """The time at which it started, in clock ticks since the boot."""
        return int(self._fields[19])

    @property
    def exit_status(self) -> int:
        """The status of a zombie as wait(2) reports it; 0 if the reader may not see it."""
        return int(self._fields[-1])


class Status:
    """The content of /proc/PID/status."""

    __slots__ = ("_lines",)

    def __init__(self, content: bytes) -> None:
        self._lines = b"\n" + content

    @property
    def process(self) -> int | None:
        """The pid of the process, also in the status of one of its threads; None if missing."""
        return next(map(int, self._values(b"Tgid")), None)

    @property
    def parent(self) -> int:
        """The pid of its parent."""
        return int(self._values(b"PPid")[0])

    @property
    def uids(self) -> list[int]:
        """Its real, effective, saved and filesystem uid."""
        return list(map(int, self._values(b"Uid")))

    @property
    def namespace_pids(self) -> list[int]:
        """Its pid in the pid namespace of /proc, and then in each inner one."""
        return list(map(int, self._values(b"NSpid")))

    @property
    def effective_capabilities(self) -> int:
        """The capabilities that it has, one bit for each."""
        return self._bits(b"CapEff")

    @property
    def ambient_capabilities(self) -> int:
        """The capabilities that its commands inherit, one bit for each."""
        return self._bits(b"CapAmb")

    def _bits(self, field: bytes) -> int:
        values = self._values(field)
        return int(values[0], 16) if values else 0

    def _values(self, field: bytes) -> list[bytes]:
        return self._lines.partition(b"\n%b:" % field)[2].partition(b"\n")[0].split()


def stat_of(pid: int) -> Stat | None:
    """Return the `stat` of a process; None if it is gone."""
    try:
        with open(f"/proc/{pid}/stat", "rb") as file:
            return Stat(file.read())
    except OSError:
        return None


def start_of(pid: int) -> int | None:
    """Return when a process started, which tells it from a later one with its pid; None if gone."""
    stat = stat_of(pid)
    return None if stat is None or stat.has_ended else stat.start


def children(process: int, thread: int) -> list[int]:
    """Return the pids of the children of one thread."""
    own = "self" if process == os.getpid() else process
    try:
        with open(f"/proc/{own}/task/{thread}/children", "rb") as file:
            return [int(pid) for pid in file.read().split()]
    except OSError:  # a kernel without CONFIG_PROC_CHILDREN, or no file descriptor is left
        return []

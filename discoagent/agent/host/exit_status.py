"""The exit status of a process as a cause: `exit:CODE`, `exit:SIGNAL`, or plain `exit` if unknown.

A process that its parent has not waited for yet has its status in /proc, but other users read 0
there, which is not the status. For a process that was waited for, kernels from 6.15 on report the
status through its pidfd. The cause is never a guess.
"""

import fcntl
import os
import signal
import struct
from pathlib import Path

from discoagent.core.entry import CauseWord
from discoagent.system import capabilities
from discoagent.system.proc import Stat, Status

# <linux/pidfd.h>: struct pidfd_info in its first version, of which mask and exit_code are read.
INFO_BYTES = 64
INFO_EXIT = 1 << 3
GET_INFO = 3 << 30 | INFO_BYTES << 16 | 0xFF << 8 | 11  # _IOWR(0xFF, 11, struct pidfd_info)


def cause(pid: int, start: int, fd: int | None) -> str:
    """Return the word of the cause for a process that has ended.

    `fd` is its pidfd, or None if the process was not watched.
    """
    status = _reaped(fd)
    if status is None:
        status = _unreaped(pid, start)
    if status is None:
        status = _reaped(fd)  # its parent has waited for it between the two calls
    return CauseWord.EXIT if status is None else word(status)


def word(status: int) -> str:
    """Return the word of the cause for a status of wait(2)."""
    number = status & 0x7F
    return f"{CauseWord.EXIT}:{status >> 8 & 0xFF}" if number == 0 else _by_signal(number)


def _by_signal(number: int) -> str:
    try:
        name = signal.Signals(number).name
    except ValueError:
        name = f"SIGRTMIN+{number - signal.SIGRTMIN}"
    return f"{CauseWord.EXIT}:{name}"


def _reaped(fd: int | None) -> int | None:
    if fd is None:
        return None
    info = bytearray(INFO_BYTES)
    struct.pack_into("Q", info, 0, INFO_EXIT)
    try:
        fcntl.ioctl(fd, GET_INFO, info)
    except OSError:  # its parent has not waited for it, or the kernel is older
        return None
    (mask,) = struct.unpack_from("Q", info, 0)
    status: int = struct.unpack_from("i", info, INFO_BYTES - 4)[0]
    return status if mask & INFO_EXIT else None


def _unreaped(pid: int, start: int) -> int | None:
    try:
        stat = Stat(Path(f"/proc/{pid}/stat").read_bytes())
        may_look = _may_look(Status(Path(f"/proc/{pid}/status").read_bytes()))
    except OSError:
        return None
    if not stat.is_zombie or stat.start != start:
        return None
    return stat.exit_status if stat.exit_status or may_look else None


def _may_look(status: Status) -> bool:
    """Return whether the kernel shows this process's status to the agent."""
    return set(status.uids) == {os.geteuid()} or capabilities.have(capabilities.CAP_SYS_PTRACE)

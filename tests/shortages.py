"""Real limits on threads and descriptors, for a process that a test has started.

It imports nothing of discoagent, because a late import needs a descriptor too.
"""

import ctypes
import os
import resource
import sys
import threading
from contextlib import contextmanager, suppress

NOBODY = 65_534
CAPABILITY_VERSION = 0x20080522
EXEMPTING = 1 << 21 | 1 << 24  # CAP_SYS_ADMIN and CAP_SYS_RESOURCE
NO_THREAD, NO_DESCRIPTOR = "can't start new thread", "Too many open files"


def obey_thread_limit():
    """Drop the capabilities that exempt from RLIMIT_NPROC, and print whether it binds now.

    Call this before the first thread starts, because each thread has its own capabilities.
    """
    libc = ctypes.CDLL(None)
    header, sets = (ctypes.c_uint32 * 2)(CAPABILITY_VERSION, 0), (ctypes.c_uint32 * 6)()
    if libc.capget(header, sets) == 0:
        sets[0] &= ~EXEMPTING
        libc.capset(header, sets)
    with no_threads(), suppress(RuntimeError):
        threading.Thread().start()
        sys.exit("limit: ignored")
    print("limit: enforced", flush=True)


@contextmanager
def _limited(kind, most):
    before = resource.getrlimit(kind)
    resource.setrlimit(kind, (most, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(kind, before)


@contextmanager
def no_threads():
    """Let no thread and no process start within the block.

    The real uid 0 is exempt. The effective uid stays, so files and the agent see no difference.
    """
    uid = os.getuid()
    with suppress(OSError):  # only root may; in a user namespace it is not exempt
        os.setresuid(uid or NOBODY, -1, -1)
    try:
        with _limited(resource.RLIMIT_NPROC, 1):
            yield
    finally:
        os.setresuid(uid, -1, -1)


@contextmanager
def few_descriptors(free=0):
    """Take all descriptors but `free` ones for the block."""
    taken = []
    with _limited(resource.RLIMIT_NOFILE, max(descriptors()) + 16):
        with suppress(OSError):
            while True:
                taken.append(os.open(os.devnull, os.O_RDONLY))
        for _ in range(free):
            os.close(taken.pop())
        try:
            yield
        finally:
            for descriptor in taken:
                os.close(descriptor)


def descriptors():
    return [int(it) for it in os.listdir("/proc/self/fd")]


def short_of(what):
    """Return the limit for `threads`, or for a number of free descriptors."""
    return no_threads() if what == "threads" else few_descriptors(int(what))


def cause_of(what):
    return NO_THREAD if what == "threads" else NO_DESCRIPTOR


def tell(stories):
    """Run the function that the command line names, with the further arguments."""
    obey_thread_limit()
    name, *arguments = sys.argv[1:]
    if (result := stories[name](*arguments)) is not None:
        import asyncio

        asyncio.run(result)


def skip_unless_bound(program):
    """Skip the test if `obey_thread_limit` has failed in this `Running` program."""
    import pytest

    if program.line(r"^limit: (\w+)$")[1] == "ignored":
        pytest.skip("missing: a kernel that enforces RLIMIT_NPROC")


def run_story(module, name, *arguments, logs_traceback=False):
    """Let a new process `tell` a story, and return its output. Fail the test if it fails."""
    from tests.processes import Running

    with Running([sys.executable, "-m", module, name, *map(str, arguments)]) as program:
        if logs_traceback:
            program.expect_traceback()
        skip_unless_bound(program)
        code, output = program.code(), "\n".join(program.lines[1:])
        assert code == 0, output
    return output

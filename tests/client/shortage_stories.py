"""What a client does during a shortage, beyond single calls. Each function needs a new process."""

import asyncio
import os
import signal
import socket as sockets
import sys
import threading
from contextlib import contextmanager

import pytest

from discoagent.aio import AsyncDisco
from discoagent.client import Disco
from discoagent.errors import AgentUnavailable, DiscoError, TimeoutExpired
from tests import shortages
from tests.shortages import NO_DESCRIPTOR, NO_THREAD, few_descriptors, no_threads
from tests.waiting import DEADLINE, wait_until


@contextmanager
def frozen(pid):
    os.kill(int(pid), signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(int(pid), signal.SIGCONT)


def failed_registrations(socket, shortage):
    types = (DiscoError, RuntimeError if shortage == "threads" else OSError)
    with Disco(socket, timeout=DEADLINE) as disco, Disco(socket, require=False) as lenient:
        disco.register("static", port=1, static=True, hold=False)
        disco.register("repeated", id="one", port=1, hold=False)
        before, count = lenient.list(all=True), len(shortages.descriptors())
        for call in (
            lambda: disco.register("static", port=1, replace=True),
            lambda: disco.register("repeated", id="one", port=2),
            lambda: disco.register("lease", ttl="1h"),
            lambda: disco.track("failed", "bob"),
            lambda: lenient.register("draft"),
        ):
            with shortages.short_of(shortage), pytest.raises(DiscoError) as raised:
                call()
            assert all(isinstance(raised.value, it) for it in types)
            assert shortages.cause_of(shortage) in str(raised.value)
            assert raised.value.kind == "limit"
        assert len(shortages.descriptors()) == count
        for client in (disco, lenient):
            client.register("next").close()

        assert (disco.list(all=True), disco.presence("failed")) == (before, {})
        disco.deregister("static")


def refused_registrations(socket):
    """The thread that was started for them ends, and has made no connection."""
    with Disco(f"{socket}.absent") as disco:
        count = len(shortages.descriptors())
        with pytest.raises(AgentUnavailable):
            disco.register("web")
        wait_until(lambda: threading.active_count() == 1)
        assert len(shortages.descriptors()) == count


def late_answer(socket, pid):
    with Disco(socket, timeout=1) as disco, Disco(socket, timeout=DEADLINE) as other:
        disco.track("late", "alice")
        with no_threads(), frozen(pid), pytest.raises(TimeoutExpired):
            disco.track("late", "bob")
        wait_until(lambda: "bob" in other.presence("late"))
        with no_threads(), pytest.raises(RuntimeError, match=NO_THREAD):
            disco.track("late", "carol")  # the late answer must not undo a later change

        disco.ping()

        wait_until(lambda: list(other.presence("late")) == ["alice"])


async def close_without_an_answer(socket, pid):
    disco = AsyncDisco(socket, timeout=0.5)
    await disco.track("closed", "alice")
    with no_threads(), frozen(pid):
        with pytest.raises(TimeoutExpired):
            await disco.track("closed", "bob")
        watch = await disco.watch()
        reading = asyncio.ensure_future(anext(watch, None))
        await disco.close()
        assert await reading is None


def restart(socket):
    """The first restoration needs no import, for which no descriptor is left."""
    with Disco(socket, timeout=DEADLINE) as disco:
        disco.register("restored", port=1, weights={"passing": 2, "warning": 1})
        with few_descriptors():
            print("registered", flush=True)
            sys.stdin.readline()


def shared_instance(socket):
    """A worker that cannot read /proc must not take itself for the server."""
    with sockets.create_server(("127.0.0.1", 0)) as server:
        if (worker := os.fork()) != 0:
            assert os.waitpid(worker, 0)[1] == 0
            return
        port = server.getsockname()[1]
        with Disco(socket, timeout=DEADLINE) as disco:
            disco.register("first")
            with few_descriptors(), pytest.raises(DiscoError, match=NO_DESCRIPTOR):
                disco.register("shared", port=port, shared=True)
            made = disco.register("shared", port=port, shared=True)
            assert made.instance.lifetime.pid == os.getppid()


def agent_for_tests(directory, shortage):
    import tempfile

    import discoagent.testing.scratch
    from discoagent.testing import Agent

    tempfile.tempdir = discoagent.testing.scratch.FALLBACK = directory
    agent = Agent()
    with shortages.short_of(shortage), pytest.raises(OSError, match=r"Errno (11|24)"), agent:
        pass
    assert (os.listdir(directory), os.environ.get("DISCO_SOCKET")) == ([], None)
    with agent, Disco(timeout=DEADLINE) as disco:
        disco.ping()


if __name__ == "__main__":
    shortages.tell(globals())

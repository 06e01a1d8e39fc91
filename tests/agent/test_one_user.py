"""A user that takes all that the local socket gives: no other user notices, memory is bounded."""

import os
import resource
import signal
import socket
import statistics
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from multiprocessing import get_context
from multiprocessing.synchronize import Event

import pytest

from discoagent.api import protocol, zmtp
from tests.agent.harness import AgentProcess, Raw, scratch_directory, start_agent
from tests.agent.users import STRANGER
from tests.benchmarks.kit import load
from tests.waiting import DEADLINE

ROUNDS = 200
SLOWER_MAX = 20  # times: a request may wait for the turns of other users
MEMORY_MAX = protocol.KEPT_BYTES_MAX / 1024 + 64 * 1024  # KiB: unread answers, and the rest


def _greedy(path: str, connections: int, mute: int, watches: int, begun: Event) -> None:
    """Connect as often, ask for everything on some connections, watch on all; read nothing."""
    resource.setrlimit(resource.RLIMIT_NOFILE, (connections + 64,) * 2)
    os.setgid(STRANGER)
    os.setuid(STRANGER)
    with ExitStack() as open_ones:
        ends = [open_ones.enter_context(socket.socket(socket.AF_UNIX)) for _ in range(connections)]
        for number, end in enumerate(ends):
            end.connect(path)
            requests = [load.request(1, "list")] * 20 if number < mute else []
            requests += [
                load.request(place, "watch") for place in range(2, 2 + watches // connections)
            ]
            end.sendall(zmtp.OPENING + b"".join(map(zmtp.framed, requests)))
        begun.set()
        signal.pause()


@contextmanager
def greedy(agent: AgentProcess, *numbers: int) -> Iterator[None]:
    """Let another user take what it can until the block ends."""
    context = get_context("fork")
    begun = context.Event()
    process = context.Process(target=_greedy, args=(agent.socket, *numbers, begun))
    process.start()
    try:
        assert begun.wait(DEADLINE)
        yield
    finally:
        process.kill()
        process.join()


def served(asker: Raw) -> float:
    """Change an instance and get it again, many times; return the median of the seconds."""
    took = []
    for number in range(ROUNDS):
        began = time.monotonic()
        asker.register("mine", id="mine", port=1 + number)
        assert asker.ask("get", id="mine")["row"]
        took.append(time.monotonic() - began)
    return statistics.median(took)


@pytest.mark.root
@pytest.mark.parametrize(
    ("entries", "connections", "mute", "watches"),
    [(1_000, 100, 10, 1_000), pytest.param(10_000, 1_000, 40, 10_000, marks=pytest.mark.soak)],
)
def test_one_user_takes_all(entries: int, connections: int, mute: int, watches: int) -> None:
    """Connections, long answers that are not read, and watches, all at the same time."""
    settings = {"socket_mode": "0666"}
    with (
        scratch_directory() as directory,
        start_agent(directory, settings=settings) as agent,
        load.fill(agent, entries, "web"),
        agent.raw() as asker,
        agent.raw() as other,
    ):
        events = other.watch("mine")
        assert events.present() == []
        alone = served(asker)
        before = agent.resident_kb
        with greedy(agent, connections, mute, watches):
            beside = served(asker)
            growth = agent.resident_kb - before
            events.until(lambda it: it.instance is not None and it.instance.port == ROUNDS)
            events.until(lambda it: it.instance is not None and it.instance.port == ROUNDS)

        assert beside < SLOWER_MAX * alone
        assert growth < MEMORY_MAX

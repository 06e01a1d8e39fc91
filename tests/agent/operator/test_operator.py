"""An operator's view of a running agent: its log at any level, and its counters."""

import contextlib
import socket
from types import SimpleNamespace
from typing import Any

import msgpack
import pytest

from discoagent.agent.operator.log_stream import LINES_MAX, LogStreams
from discoagent.client import Disco
from discoagent.errors import Refused
from tests.agent.harness import AgentProcess, Raw, scratch_directory, start_agent
from tests.agent.users import as_user
from tests.client.relay import Relay
from tests.waiting import DEADLINE

NOBODY = 65_534


def test_the_log_s_level_changes_at_once(agent: AgentProcess, asker: Raw) -> None:
    """Debug lines appear from the change on, until the level is set back."""
    assert asker.ask("log-level") == {"level": "info"}
    assert asker.ask("log-level", level="debug") == {"level": "debug"}
    asker.ask("join", addresses=[agent.bind])
    asker.ask("join", addresses=["127.0.0.1:1"], wait_ms=200)
    agent.logged("= connect 127.0.0.1:1")
    assert asker.ask("log-level", level="info") == {"level": "info"}


def test_a_monitor_gets_lines_below_the_log_s_level(agent: AgentProcess, asker: Raw) -> None:
    """At a level of its own, from when it asked until it cancels."""
    number = asker.send("monitor", level="debug")
    asker.ask("join", addresses=["127.0.0.1:2"], wait_ms=200)
    lines: list[list[Any]] = []
    while not any("127.0.0.1:2" in line[2] for line in lines):
        _, status, body = asker.answer_to(number)
        assert status == 2
        lines += body
    assert {line[1] for line in lines} <= {"debug", "info", "warning", "error"}
    assert not any("= connect 127.0.0.1:2" in line for line in agent.lines)
    asker.send("cancel", watch=number)
    while asker.answer_to(number)[1] == 2:
        pass


def test_lines_are_read_by_the_client(agent: AgentProcess) -> None:
    """No line after the return of `monitor` is missed, though its request is slow to arrive."""
    with Relay(agent.socket, "monitor") as relay, Disco(relay.path, timeout=DEADLINE) as disco:
        lines = disco.monitor("warning", timeout=DEADLINE)
        disco.log_level("info")  # which is logged as a warning, and uses another connection
        relay.release()
        assert "log level" in next(lines).message


def test_lines_of_another_thread_are_sent() -> None:
    """The event loop may run as soon as that thread wakes it."""
    sent, takers = [], []
    streams = LogStreams(
        loop=SimpleNamespace(call_soon_threadsafe=lambda work, key: work(key)),
        send=lambda _, frame: sent.extend(msgpack.unpackb(frame)[2]) or True,
        listen=lambda _, take: takers.append(take),
    )
    streams.open(b"client", 1, "info")

    takers[0](1, "info", "first")
    takers[0](2, "info", "second")

    assert sent == [[1, "info", "first"], [2, "info", "second"]]


@pytest.mark.root
def test_other_users_may_only_read_the_level(agent: AgentProcess) -> None:
    """A log may hold private data, and a lower level costs time."""

    def look() -> None:
        with agent.raw() as stranger:
            assert stranger.ask("log-level") == {"level": "info"}
            for call in (("log-level", {"level": "debug"}), ("monitor", {})):
                refused = stranger.refusal(call[0], **call[1])
                assert isinstance(refused, Refused)
                assert "root" in refused.message

    as_user(NOBODY, look)


def test_examinations_of_a_moment_are_one() -> None:
    """Each connects to the ports of all nodes, and any user may ask for a thousand."""
    with (
        scratch_directory() as directory,
        socket.create_server(("127.0.0.1", 0), backlog=500) as elsewhere,
    ):
        flags = ["--advertise", f"127.0.0.1:{elsewhere.getsockname()[1]}"]
        with start_agent(directory, arguments=flags) as agent, agent.raw() as asker:
            for number in [asker.send("examine") for _ in range(100)]:
                assert asker.answer_to(number)[1] == 0
        elsewhere.setblocking(False)
        dialled = 0
        with contextlib.suppress(BlockingIOError):
            while True:
                elsewhere.accept()[0].close()
                dialled += 1
    assert 1 <= dialled <= 3


def test_bad_levels(asker: Raw) -> None:
    """Field and bound."""
    for operation in ("log-level", "monitor"):
        refused = asker.refusal(operation, level="loud")
        assert refused.field == "level"
        assert "one of debug, info, warning, error" in refused.message


def test_metrics_are_prometheus_text(agent: AgentProcess, asker: Raw) -> None:
    """Each family has HELP and TYPE, each sample a number."""
    asker.register("web", port=80)
    with Disco(agent.socket, timeout=DEADLINE) as disco:
        text = disco.metrics()
    lines = text.splitlines()
    samples = dict(line.rsplit(" ", 1) for line in lines if not line.startswith("#"))
    assert samples['discoagent_instances{where="local"}'] == "1"
    assert samples['discoagent_members{state="alive"}'] == "1"
    assert samples["discoagent_ready"] == "1"
    assert float(samples['discoagent_local_total{what="requests"}']) > 0
    named = {line.split()[2] for line in lines if line.startswith("# TYPE")}
    assert {sample.partition("{")[0] for sample in samples} == named


def test_a_monitor_is_told_of_the_lines_that_it_misses():
    takers, calls, sent = [], [], []
    streams = LogStreams(
        loop=SimpleNamespace(call_soon_threadsafe=lambda *call: calls.append(call)),
        send=lambda _, frame: sent.append(msgpack.unpackb(frame)) or True,
        listen=lambda _, take: takers.append(take),
    )
    streams.open(b"client", 1, "info")

    for number in range(LINES_MAX + 5):
        takers[0](number, "info", "a line")
    ((flush, key),) = calls
    flush(key)

    ((_, _, lines),) = sent
    assert len(lines) == LINES_MAX
    assert "lines are missing" in lines[-1][2]

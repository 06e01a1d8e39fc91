"""Fixtures for the tests of `discoctl`: commands in this process, and agents for them."""

import socket
import time
from collections.abc import Iterator
from itertools import dropwhile, islice
from pathlib import Path
from typing import Any

import pytest

from discoagent.cli import main
from discoagent.cli.command import GlobalOptions
from discoagent.client import Disco
from tests.agent.harness import STEADY, scratch_directory
from tests.cli.agents import Agent, Pair, clear
from tests.cli.ctl import ANSWER_SECONDS, Answer, Ask
from tests.waiting import wait_until


@pytest.fixture(autouse=True)
def default_settings(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep commands away from an installed agent, and give them enough time on a busy machine."""
    monkeypatch.setenv("DISCO_SOCKET", "/nonexistent")
    monkeypatch.setenv("DISCO_TIMEOUT", f"{ANSWER_SECONDS}s")


@pytest.fixture
def utc_as_local() -> Iterator[None]:
    """Have UTC as the local time."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "UTC")
        time.tzset()
        yield
    time.tzset()


@pytest.fixture
def ask(capsys: pytest.CaptureFixture[str]) -> Ask:
    """Run commands in this process, which takes milliseconds."""

    def run(*args: str) -> Answer:
        capsys.readouterr()
        code = main.main([str(arg) for arg in args], standalone_mode=False)
        captured = capsys.readouterr()
        return Answer(code, captured.out, captured.err)

    return run


@pytest.fixture
def answers_in_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a short `--timeout` bound only the command's wait, however slowly the agent answers."""

    def patient(options: GlobalOptions, **_: bool) -> Disco:
        return Disco(options.socket, timeout=ANSWER_SECONDS)

    monkeypatch.setattr(GlobalOptions, "disco", patient)


@pytest.fixture
def present_in_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a watch's timeout begin after `synced`, however slow the machine is."""
    watch = Disco.watch

    def patient(disco: Disco, *services: str, timeout: float | None, **options: Any) -> Any:
        with Disco(timeout=ANSWER_SECONDS) as own, watch(own, *services, **options) as events:
            for event in events:
                yield event
                if event.kind == "synced":
                    break
        later = watch(disco, *services, timeout=timeout, **options)
        yield from islice(dropwhile(lambda it: it.kind != "synced", later), 1, None)

    monkeypatch.setattr(Disco, "watch", patient)


@pytest.fixture
def no_agent(tmp_path: Path) -> str:
    """Return a path on which no agent listens."""
    return str(tmp_path / "none.sock")


@pytest.fixture(scope="session")
def pair() -> Iterator[Pair]:
    """Run two agents, `a` and `b`, for all tests of this process."""
    with (
        scratch_directory() as directory,
        Agent("a", directory, settings=STEADY) as a,
        Agent("b", directory, settings=STEADY) as b,
    ):
        a.start()
        b.start(a.endpoint)
        yield a, b


@pytest.fixture
def a(pair: Pair) -> Agent:
    """Return the first of the two agents."""
    return pair[0]


@pytest.fixture(scope="module")
def empty_pair(pair: Pair) -> Iterator[Pair]:
    """Return the two agents to a module that registers instances for all its tests."""
    yield pair
    clients = [Disco(agent.socket, timeout=ANSWER_SECONDS) for agent in pair]
    for client in clients:
        clear(client)
    for client in clients:
        wait_until(lambda client=client: not client.list(all=True))  # type: ignore[misc]
        client.close()


@pytest.fixture
def disco(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> Iterator[Disco]:
    """Make agent `a` the default of all commands; remove afterwards what the test registered."""
    monkeypatch.setenv("DISCO_SOCKET", pair[0].socket)
    with Disco(pair[0].socket, timeout=ANSWER_SECONDS) as disco:
        yield disco
        clear(disco)


@pytest.fixture
def agent(monkeypatch: pytest.MonkeyPatch) -> Iterator[Agent]:
    """Run an agent that the test may stop, as the default of all commands."""
    with scratch_directory() as directory, Agent("a", directory) as agent:
        agent.start()
        monkeypatch.setenv("DISCO_SOCKET", agent.socket)
        yield agent


@pytest.fixture
def own_disco(agent: Agent) -> Iterator[Disco]:
    """Connect to the agent that the test may stop."""
    with Disco(agent.socket, timeout=ANSWER_SECONDS) as disco:
        yield disco


@pytest.fixture
def stub_socket(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    """Return the path for a stub of an agent, the default of all commands."""
    path = str(tmp_path / "stub.sock")
    monkeypatch.setenv("DISCO_SOCKET", path)
    return path


@pytest.fixture
def unused_port() -> Iterator[int]:
    """Reserve a port on which no process listens during the test."""
    with socket.socket() as holder:
        holder.bind(("127.0.0.1", 0))
        yield holder.getsockname()[1]

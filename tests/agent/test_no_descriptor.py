"""An agent that cannot open any file: it goes on, and no state and no owner changes by that."""

import os
import resource
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from typing import Any

import pytest

from discoagent.model.check import Check
from tests.agent.harness import PATIENT, AgentProcess, Raw, scratch_directory, start_agent
from tests.agent.local_world import a_process
from tests.waiting import wait_until

ROUND_MS = 1_100  # in which the agent does all that it does again and again
SOON: dict[str, Any] = {"interval": 0.1, "timeout": 5, "fall": 1}


@pytest.fixture(scope="module")
def agent() -> Iterator[AgentProcess]:
    """An agent whose findings do not depend on the load of the machine."""
    with scratch_directory() as directory, start_agent(directory, program=PATIENT) as running:
        yield running


class Answer(BaseHTTPRequestHandler):
    """Answers each request with 200."""

    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        """Log nothing."""


def agent_ms(asker: Raw) -> int:
    """Return for how long the agent has been running."""
    return int(asker.ask("status")["uptime_ms"])


@contextmanager
def an_http_server() -> Iterator[int]:
    """Serve on a free port, and return it."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Answer) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        yield server.server_port
        server.shutdown()


@contextmanager
def no_descriptor_left(agent: AgentProcess, *, but_one: bool = False) -> Iterator[None]:
    """Let each attempt of the agent to open a file fail, or each after the first."""
    used = set(map(int, os.listdir(f"/proc/{agent.pid}/fd")))
    # A check may be about to close any descriptor. Only the standard streams are sure to stay.
    most = min(set(range(len(used) + 1)) - used) + 1 if but_one else 3
    limits = resource.prlimit(agent.pid, resource.RLIMIT_NOFILE)
    resource.prlimit(agent.pid, resource.RLIMIT_NOFILE, (most, limits[1]))
    try:
        yield
    finally:
        resource.prlimit(agent.pid, resource.RLIMIT_NOFILE, limits)


def outputs(asker: Raw, *ids: str) -> list[str]:
    """Return the last output of the check of each instance."""
    return [asker.ask("get", id=each)["checks"][0]["output"] for each in ids]


def until_all(asker: Raw, ids: list[str], holds: Callable[[str], bool]) -> None:
    """Wait until this is true for the last output of each instance's check."""
    wait_until(lambda: all(map(holds, outputs(asker, *ids))))


def test_checks_and_owners(agent: AgentProcess, asker: Raw) -> None:
    """A check that cannot be made changes no state, and a running process does not end."""
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        an_http_server() as web,
        agent.raw() as watcher,
        a_process() as process,
        a_process() as stranger,
    ):
        checks = {
            "tcp": Check.tcp(f"127.0.0.1:{listener.getsockname()[1]}", **SOON),
            "http": Check.http(f"http://127.0.0.1:{web}/", **SOON),
            "http-name": Check.http(f"http://localhost:{web}/", **SOON),
            "exec": Check.exec(["true"], **SOON),
        }
        for name, check in checks.items():
            asker.register(name, checks=[check.packed()], lifetime=["process", process.pid])
        ids = [it.id for it in asker.list()]
        wait_until(partial(_all_pass, asker, len(ids)))
        events = watcher.watch()
        events.present()
        with no_descriptor_left(agent):
            since = agent_ms(asker)
            until_all(asker, ids, lambda output: "Too many open files" in output)
            wait_until(lambda: agent_ms(asker) > since + ROUND_MS)
            error = asker.refusal("register", service="late", lifetime=["process", stranger.pid])
            assert "no file descriptor" in error.message
        until_all(asker, ids, lambda output: "Too many open files" not in output)
        line = agent.logged("cannot run the exec check of exec/")
        assert "LimitNOFILE=" in line.partition("so it stays passing: Too many open files; ")[2]
        assert [it[:2] for it in agent.findings()] == [("limits", "warning")]  # for `late`
        asker.register("late")

        added = next(events).instance
        assert added is not None
        assert added.service == "late"


def _all_pass(asker: Raw, count: int) -> bool:
    return [it.state for it in asker.list()] == ["passing"] * count


def test_the_last_descriptor(agent: AgentProcess) -> None:
    """With it a client is accepted, but its process is unknown: it is served later."""
    with ExitStack() as stack:
        stack.enter_context(agent.raw()).ask("ping")  # so the agent is doing nothing else
        with no_descriptor_left(agent, but_one=True):
            client = stack.enter_context(agent.raw())
            number = client.send("ping")
            agent.logged("cannot accept a connection: the agent has no file descriptor left")
        assert client.answer_to(number)[2] == {"node": "a"}

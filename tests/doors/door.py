"""A real `discoagent-http` beside a real agent, and requests to it."""

import http.client
import json
import signal
import sys
from collections.abc import Mapping
from pathlib import Path
from types import TracebackType
from typing import Any, NamedTuple, Self

from discoagent.client import Disco
from tests.agent.harness import AgentProcess, start_agent
from tests.ports import free_address
from tests.processes import Running, isolated
from tests.waiting import DEADLINE


class Answer(NamedTuple):
    """The answer to a request."""

    status: int
    headers: Mapping[str, str]
    body: bytes

    @property
    def json(self) -> Any:
        """The value of its body."""
        return json.loads(self.body)


def ask(
    port: int,
    path: str,
    method: str = "GET",
    body: object = None,
    headers: Mapping[str, str] | None = None,
) -> Answer:
    """Make one request on a connection of its own; a body that is no text is sent as JSON."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=DEADLINE)
    try:
        sent = body if body is None or isinstance(body, str | bytes) else json.dumps(body)
        connection.request(method, path, sent, dict(headers or {}))
        response = connection.getresponse()
        return Answer(response.status, dict(response.getheaders()), response.read())
    finally:
        connection.close()


class HttpDoor(Running):
    """A running door."""

    def __init__(
        self,
        socket: str,
        *flags: str,
        listen: str | None = None,
        module: str = "discoagent.doors.http",
        variables: Mapping[str, str] | None = None,
        files: int | None = None,
        until: str = r"^ready listen=\S+:(\d+)$",
    ) -> None:
        """Start it, and wait until it is ready, or for another line with its port.

        `variables` are added to its environment. `files`: the number that it may open.
        """
        listen = listen or free_address()
        argv = [sys.executable, "-m", module, "--socket", socket, "--listen", listen]
        if files is not None:
            argv = ["prlimit", f"--nofile={files}", *argv]
        super().__init__([*argv, *isolated(*flags)], variables)
        try:
            self.port = int(self.line(until)[1])
        except BaseException:
            self.__exit__(None, None, None)
            raise

    def ask(self, path: str, method: str = "GET", body: object = None, **headers: str) -> Answer:
        """Make a request; an underscore in the name of a header stands for a hyphen."""
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        return ask(self.port, path, method, body, named)


class Host:
    """An agent with a door: what a host with `discoagent-http` runs."""

    def __init__(self, directory: Path, node: str = "a") -> None:
        self._directory, self._node = directory, node
        self.agent: AgentProcess = start_agent(directory, node)
        try:
            self.door = HttpDoor(self.agent.socket)
        except BaseException:
            self.agent.kill()
            raise
        self.disco = Disco(self.agent.socket, timeout=DEADLINE)

    def stop_agent(self) -> None:
        """Stop the agent."""
        assert self.agent.stop() == 0

    def start_agent(self) -> None:
        """Start the agent again."""
        self.agent = start_agent(self._directory, self._node, bind=self.agent.bind)

    def restart_agent(self) -> None:
        """Stop the agent, and start it again."""
        self.stop_agent()
        self.start_agent()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if error is not None:
            print(f"--- agent ({self.agent.process.poll()})", *self.agent.lines, sep="\n")
            print("--- door", *self.door.lines, sep="\n")
        with self.door, self.agent:
            self.disco.close()
            self.door.signal(signal.SIGTERM)
            assert self.door.code() == 0

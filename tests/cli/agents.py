"""An agent that can be stopped and started again, for the tests of `discoctl`."""

import signal
from collections.abc import Mapping
from pathlib import Path
from types import TracebackType
from typing import Self

from discoagent.client import Disco
from tests.agent.harness import DAEMON, AgentProcess, start_agent
from tests.ports import free_address


class Agent:
    """One agent on loopback. After a restart it has the same node name and address.

    It has a label `rack`. `program` replaces the module of the agent.
    """

    def __init__(
        self,
        node: str,
        directory: Path,
        cluster: str = "cli",
        program: str = DAEMON,
        settings: Mapping[str, str] | None = None,
        *,
        constants: Mapping[str, object] | None = None,
    ) -> None:
        self.node = node
        self.directory = directory
        self.cluster = cluster
        self.program = program
        self.constants = constants
        self.settings = {"labels.rack": f"rack-{node}", **(settings or {})}
        self.endpoint = free_address()
        self.process: AgentProcess | None = None

    @property
    def socket(self) -> str:
        """The path of its socket."""
        return str(self.directory / f"{self.node}.sock")

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self.process is not None:
            self.process.kill()

    def start(self, *join: str) -> None:
        """Start the agent, and wait until it is ready."""
        self.process = start_agent(
            self.directory,
            self.node,
            bind=self.endpoint,
            join=join,
            cluster=self.cluster,
            settings=self.settings,
            program=self.program,
            constants=self.constants,
        )
        self.endpoint = self.process.bind

    def stop(self, number: signal.Signals = signal.SIGTERM) -> int:
        """Stop it with a signal, and return its exit code."""
        assert self.process is not None
        return self.process.stop(number)


Pair = tuple[Agent, Agent]


def clear(disco: Disco) -> None:
    """Remove all instances, their maintenance, and the metas of an agent."""
    node = disco.ping()["node"]
    for instance in disco.list(node=node, all=True):
        disco.deregister(instance.name)
    for name in disco.status()["maint_absent"]:
        disco.maint(name, on=False)
    for topic in disco.presence():
        for meta in disco.tracked(topic["topic"]):
            if meta.node == node:
                disco.untrack(meta.topic, meta.ref)

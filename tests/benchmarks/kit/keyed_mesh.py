"""Many real agents with a cluster key, each at a fixed endpoint on loopback."""

import os
import re
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path

from discoagent.model.cluster_key import write_new
from tests.agent.harness import AgentProcess, start_agent
from tests.agent.keyed import KEY

PORT = 7800
AGENTS_MAX = 254  # each has another last byte in its address

_DOWN = re.compile(r"node (\S+): \w+ -> down")


class KeyedMesh:
    """The agents by their names, which are `n0`, `n1` and so on. They end with the stack."""

    def __init__(
        self,
        directory: Path,
        stack: ExitStack,
        settings: Mapping[str, str] | None = None,
        tree: Path | None = None,
    ) -> None:
        """`tree` has the code of the agents, if that is not today's."""
        self._tree = tree
        self.agents: dict[str, AgentProcess] = {}
        self._directory = directory
        self._stack = stack
        self._settings = settings
        self._read: dict[AgentProcess, int] = {}
        write_new(directory / "key", KEY)

    @property
    def pids(self) -> list[int]:
        """The processes of all agents."""
        return [agent.pid for agent in self.agents.values()]

    def start(self, node: str) -> AgentProcess:
        """Start an agent, with the first one as its seed, and do not wait for it."""
        agent = start_agent(
            self._directory,
            node,
            bind=_endpoint(int(node[1:])),
            join=[_endpoint(0)],
            settings=self._settings,
            arguments=["--key-file", str(self._directory / "key")],
            ready=False,
            tree=self._tree,
        )
        self.agents[node] = self._stack.enter_context(agent)
        return agent

    def downs(self) -> list[tuple[str, str]]:
        """Return (observer, node) of each verdict `down` since the last call."""
        found = []
        for agent in self.agents.values():
            lines = agent.lines[self._read.get(agent, 0) :]
            self._read[agent] = self._read.get(agent, 0) + len(lines)
            found += [(agent.node, match[1]) for match in map(_DOWN.search, lines) if match]
        return found


def _endpoint(number: int) -> str:
    """Return an endpoint of its own, whose port no connection takes while its agent restarts."""
    return f"127.{200 + os.getpid() % 50}.{os.getpid() // 50 % 256}.{number + 1}:{PORT}"

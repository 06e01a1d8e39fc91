"""A uvicorn with an application of `rooms`, and the browsers of `tabs.js` connected to it."""

import json
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from discoagent import Disco
from tests.npm import MODULES
from tests.processes import Running
from tests.releases.running import TODAY, Code
from tests.waiting import DEADLINE

PATIENCE = 1800.0  # seconds for each step
TABS = Path(__file__).with_suffix(".js")
NODE = {"NODE_PATH": str(MODULES), "UV_THREADPOOL_SIZE": "1"}  # it leaves the server a core


class Size(NamedTuple):
    """The numbers of sockets, of topics, and of the channels of each socket."""

    sockets: int
    topics: int
    each: int

    @property
    def joins(self) -> int:
        """The number of all channels."""
        return self.sockets * self.each


class Crowd(NamedTuple):
    """The process of the clients, and the pid of their server."""

    tabs: Running
    server: int

    def step(self, name: str, *arguments: float) -> Any:
        """Let the clients take a step of `tabs.js`, and return its result."""
        after = len(self.tabs.lines)
        print(name, *arguments, file=self.tabs.process.stdin, flush=True)
        return json.loads(self.tabs.line(f"^{name} (.*)", after=after)[1])


@contextmanager
def connected(
    factory: str, size: Size, agent: str = "", code: Code = TODAY, *, compress: bool = True
) -> Iterator[Crowd]:
    """Serve an application of `kit.rooms`, and connect the clients."""
    argv = [sys.executable, "-P", "-m", "uvicorn", "--factory", f"rooms:{factory}"]
    argv += ["--app-dir", str(TABS.parent)]  # the default directory would shadow `code`
    argv += ["--ws-per-message-deflate", str(compress)]
    # The clients share one process, which answers pings late on a busy machine.
    argv += ["--port", "0", "--lifespan", "off", "--ws-ping-timeout", str(PATIENCE)]
    with Running(argv, code.environment | {"DISCO_SOCKET": agent}) as server:
        url = "ws" + server.line(r"running on http(\S+)")[1]
        argv = ["node", *map(str, (TABS, url, *size, PATIENCE))]
        with Running(argv, NODE, stdin=subprocess.PIPE) as tabs:
            tabs.deadline = PATIENCE + DEADLINE
            crowd = Crowd(tabs, server.process.pid)
            crowd.step("connect")
            yield crowd


def wrong_lists(agreed: Any, agent: str) -> int:
    """Return the number of wrong lists: those of the clients, and those of the agent."""
    with Disco(agent) as disco:
        return int(agreed["left"]) + sum(
            Counter(it.key for it in disco.tracked(topic)) != Counter(names)
            for topic, names in agreed["expected"].items()
        )

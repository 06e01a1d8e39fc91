"""Changes of a real cluster that several tests of the dashboard make."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from discoagent import Disco
from tests.agent.harness import Cluster
from tests.waiting import wait_until


@contextmanager
def killed_afterwards(disco: Disco, service: str, **options: Any) -> Iterator[None]:
    """Register a process. After the block it is killed, and the agent has removed its instance."""
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        name = disco.register(service, port=80, pid=process.pid, **options).name
        yield
        process.kill()
    wait_until(lambda: name not in {it.name for it in disco.list(all=True)})


@contextmanager
def away(cluster: Cluster, node: str) -> Iterator[None]:
    """Stop an agent for the block. Its history then has the changes of the block."""
    cluster[node].line("^checkpoint stored")  # the state that its successor compares with
    assert cluster[node].stop() == 0
    yield
    cluster.start(node).wait_caught_up()

"""The fixtures that the tests of the client share."""

from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import cast

import pytest

from discoagent.aio import AsyncDisco
from discoagent.client import Disco
from tests.agent.harness import AgentProcess, scratch_directory, start_agent
from tests.client.blocking import Blocking, Connect, Loop
from tests.waiting import DEADLINE


@pytest.fixture
def path(tmp_path: Path) -> str:
    """Return a path for an agent's socket."""
    return str(tmp_path / "agent.sock")


@pytest.fixture(scope="module")
def agent() -> Iterator[AgentProcess]:
    """Return an agent that the tests of a file share; each uses services of its own."""
    with scratch_directory() as directory, start_agent(directory) as agent:
        yield agent


@pytest.fixture(params=["threads", "tasks"])
def connect(request: pytest.FixtureRequest) -> Iterator[Connect]:
    """Return a maker of clients: `Disco`, and `AsyncDisco` behind the same methods.

    Their timeout is `DEADLINE`, unless the test gives another.
    """
    if request.param == "threads":
        yield partial(Disco, timeout=DEADLINE)
        return
    with Loop() as loop:
        make = partial(AsyncDisco, timeout=DEADLINE)
        yield lambda *args, **kwargs: cast("Disco", Blocking(make(*args, **kwargs), loop))

"""One agent for all tests of a file that only need one, and limits that suit a busy machine."""

from collections.abc import Iterator
from contextlib import suppress

import pytest

from discoagent.agent.health import command, process_reaper
from discoagent.errors import NoInstance
from discoagent.system import accounts
from tests.agent.harness import AgentProcess, Raw, scratch_directory, start_agent
from tests.agent.virtual.agents import Hosts, virtual_hosts
from tests.store.writer import wait_for_slow_disks
from tests.waiting import DEADLINE


@pytest.fixture(autouse=True)
def late_threads_are_awaited(monkeypatch: pytest.MonkeyPatch) -> None:
    """In this process, a late thread or child must not count as a hung disk or user directory."""
    wait_for_slow_disks(monkeypatch.setattr)
    monkeypatch.setattr(command, "LAST_WAIT", DEADLINE)
    monkeypatch.setattr(process_reaper, "KILLED_SECONDS", DEADLINE)
    for limit in ("WAIT_SECONDS", "STALE_AFTER", "SLOW_SECONDS"):
        monkeypatch.setattr(accounts, limit, DEADLINE)


@pytest.fixture(scope="module")
def agent() -> Iterator[AgentProcess]:
    """A running agent, whose socket every user may connect to."""
    with (
        scratch_directory() as directory,
        start_agent(directory, settings={"socket_mode": "0666"}) as running,
    ):
        yield running


@pytest.fixture
def asker(agent: AgentProcess) -> Iterator[Raw]:
    """A connection to that agent; what it leaves registered is removed."""
    with agent.raw() as raw:
        yield raw
        for instance in raw.list():
            with suppress(NoInstance):  # it may end by itself just now
                raw.ask("deregister", id=instance.name)


@pytest.fixture
def hosts(monkeypatch: pytest.MonkeyPatch) -> Iterator[Hosts]:
    """A world for agents on virtual time."""
    with virtual_hosts(monkeypatch) as world:
        yield world

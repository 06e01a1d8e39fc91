"""`close` from another thread or a signal handler ends what is just starting or waiting."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from discoagent.client import Disco
from discoagent.client._sync.watch import WatchBase
from discoagent.client.choice import WatchedInstances
from discoagent.errors import DiscoError
from tests.waiting import DEADLINE, wait_until


@pytest.mark.parametrize("method", [Disco.watch, Disco.listen])
def test_a_watch_that_is_starting_does_not_outlast_its_client(agent, monkeypatch, method):
    disco, begin = Disco(agent.socket, timeout=DEADLINE), WatchBase._begin
    monkeypatch.setattr(WatchBase, "_begin", lambda watch: (begin(watch), disco.close()))

    with pytest.raises(DiscoError, match="was closed"):
        method(disco, "absent")


def test_a_wait_that_is_ended_by_close_does_not_succeed(agent, connect, monkeypatch):
    events = []
    monkeypatch.setattr(WatchedInstances, "apply", lambda _, event: events.append(event))
    with ThreadPoolExecutor() as threads:
        with connect(agent.socket, timeout=DEADLINE) as disco:
            waiting = threads.submit(disco.wait, "absent")
            wait_until(lambda: events)

        with pytest.raises(DiscoError, match="was closed"):
            waiting.result(DEADLINE)

"""A start lets the connections of its peers in before it greets further ones, but not for ever."""

import socket
from contextlib import ExitStack, closing
from types import SimpleNamespace

import pytest

from discoagent.agent.peers.peers import UNACCEPTED_MAX, Peers
from discoagent.core.timing import Timing
from discoagent.endpoints import Endpoint
from discoagent.mesh.listeners import Listeners


def test_the_connections_that_wait_at_both_ports_are_counted():
    with closing(Listeners(Endpoint("127.0.0.1", 0))) as listeners, ExitStack() as stack:
        for port in (0, 0, 1):
            stack.enter_context(
                socket.create_connection(("127.0.0.1", listeners.bound.port + port))
            )
        assert listeners.waiting() == 3

        listeners.router.accept()[0].close()
        assert listeners.waiting() == 2


@pytest.mark.parametrize(
    ("age", "waiting", "is_deferred"),
    [(4.9, UNACCEPTED_MAX + 1, True), (4.9, UNACCEPTED_MAX, False), (5.0, 4_000, False)],
)
def test_only_a_crowd_early_in_a_start_defers_greetings(age, waiting, is_deferred):
    told = {}
    agent = SimpleNamespace(
        _driver=SimpleNamespace(now=lambda: 100 + age),
        _context=SimpleNamespace(began=100, config=SimpleNamespace(timing=Timing())),
        _transport=SimpleNamespace(unaccepted=waiting),
        _replica=SimpleNamespace(defer_greetings=told.update),
    )
    Peers._defer_greetings_if_crowded(agent)

    assert told == {"on": is_deferred}

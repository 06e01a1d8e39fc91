"""A `frozendict` stands wherever a dict does."""

import pytest

from discoagent import Disco, InvalidRequest
from discoagent.phoenix.logouts import socket_key
from tests.agent.harness import scratch_directory, start_agent
from tests.waiting import DEADLINE, wait_until

FROZEN = frozendict(user=frozendict(roles=(frozendict(name="admin"),)))
PLAIN = {"user": {"roles": [{"name": "admin"}]}}


def test_in_a_meta_and_a_payload(agent, connect):
    with connect(agent.socket) as disco, disco.listen("frozen") as listener:
        track = disco.track("frozen", "alice", FROZEN)
        track.update({"again": FROZEN})
        disco.broadcast("frozen", "said", FROZEN)

        assert disco.presence("frozen")["alice"][0]["again"] == PLAIN
        assert next(listener).payload == PLAIN


def test_in_a_meta_that_waits_for_its_agent():
    with (
        scratch_directory() as directory,
        Disco(str(directory / "a.sock"), timeout=DEADLINE, require=False) as disco,
    ):
        disco.track("frozen", "alice", FROZEN)
        with start_agent(directory):
            (meta,) = wait_until(lambda: disco.presence("frozen"))["alice"]
            disco.close()

    assert meta["user"] == PLAIN["user"]


def test_it_is_no_id_of_a_socket():
    with pytest.raises(InvalidRequest, match="socket_id"):
        socket_key(frozendict())

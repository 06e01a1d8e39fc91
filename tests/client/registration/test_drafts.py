"""Clients with `require=False`, while no agent answers."""

import os
import signal
from contextlib import contextmanager

import pytest

from discoagent import AgentUnavailable, Disco, InvalidRequest, NoInstance, TimeoutExpired
from tests.agent.harness import start_agent
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough


@pytest.fixture
def socket(tmp_path):
    """Return the path on which the test's agent will listen."""
    with start_agent(tmp_path) as agent:
        agent.stop()
    return agent.socket


@contextmanager
def hanging(agent):
    os.kill(agent.pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(agent.pid, signal.SIGCONT)


def test_they_are_made_as_last_changed_unless_closed(tmp_path, socket, connect):
    with connect(socket, timeout=DEADLINE, require=False) as disco:
        first = disco.register("web", port=1)
        web = disco.register("web", port=1, tags=["a", "b"], meta={"x": "1"})
        alice = disco.track("room", "alice", {"device": "tv"})
        disco.register("web", port=9).close()
        disco.track("room", "bob").close()
        first.close()
        assert web.update(port=2, untag="a", unset="x", set={"y": "2"}).state == "pending"
        assert alice.update({**alice.meta, "away": True}) == {"device": "tv", "away": True}
        for unknown in (lambda: web.instance, lambda: alice.ref, web.renew):
            with pytest.raises(AgentUnavailable):
                unknown()

        with start_agent(tmp_path), Disco(socket, timeout=DEADLINE) as other:
            wait_until(lambda: "ref" in alice.meta)
            (made,) = other.list("web")
            assert (made.id, made.port, made.tags, made.meta) == ("web-1", 2, ("b",), {"y": "2"})
            assert web.instance == made
            alice.update({**alice.meta, "away": False})
            shown = {"ref": alice.ref, "device": "tv", "away": False}
            assert other.presence("room") == {"alice": [shown]}
            disco.close()
            assert other.list() == other.presence() == []


def test_bad_input_raises_at_once(path, connect):
    with connect(path, require=False) as disco:
        web = disco.register("web", port=1)
        for bad, field in (
            (lambda: disco.register("a b"), "service"),
            (lambda: disco.register("web", ttl="1ms"), "lifetime"),
            (lambda: disco.track("", "alice"), "topic"),
            (lambda: web.update(port=70_000), "port"),
        ):
            with pytest.raises(InvalidRequest) as raised:
                bad()
            assert raised.value.field == field


def test_a_later_refusal_is_logged_and_lost(tmp_path, socket, connect, caplog):
    with connect(socket, timeout=DEADLINE, require=False) as disco:
        web = disco.register("web", port=1, pid=2**22 - 1)
        with start_agent(tmp_path):
            wait_until(lambda: "web/web-1 was not registered" in caplog.text)
            assert isinstance(web.lost, NoInstance)


def test_requests_without_an_answer_are_neither_doubled_nor_left(tmp_path, connect):
    with start_agent(tmp_path) as agent, connect(agent.socket, timeout=0.5, require=False) as disco:
        disco.track("room", "carol")  # its connection stays, so the next request is sent
        for key in ("alice", "bob"):
            with hanging(agent):
                track = disco.track("room", key)
                if key == "alice":
                    track.close()
            last = disco.track("room", f"after {key}")
            wait_until(lambda last=last: "ref" in last.meta)
        wait_until(lambda: "ref" in track.meta)
        with Disco(agent.socket, timeout=DEADLINE) as other:
            wait_until(lambda: "alice" not in other.presence("room"))
            assert len(other.presence("room")["bob"]) == 1


def test_wait_and_watches_wait_for_the_agent(tmp_path, socket, connect):
    with connect(socket, timeout=DEADLINE, require=False) as disco:
        with pytest.raises(TimeoutExpired):
            disco.wait("db", timeout=0.1)
        links = []
        watch = disco.watch("db", timeout=DEADLINE, on_link=links.append)
        assert watch.poll(0.05) is None
        disco.register("db", port=1)
        with start_agent(tmp_path):
            assert next(it.instance.port for it in watch if it.instance) == 1
            assert links == [False, True]
            disco.close()


def test_a_shared_instance_outlasts_its_client(tmp_path, socket, connect):
    with connect(socket, require=False) as disco:
        disco.register("web", port=80, shared=True)
        with start_agent(tmp_path), Disco(socket) as other:
            other.wait("web", timeout=DEADLINE)
            disco.close()

            assert [it.owner.pid for it in other.list("web")] == [os.getpid()]

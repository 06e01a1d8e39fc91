"""What fails in the background of a client is logged, once for each kind of reason."""

import time
from itertools import count

import pytest

from discoagent import AgentUnavailable, NoInstance, Refused
from discoagent.client import Spec, reports
from discoagent.client.registration.schedule import HeldRegistrations
from tests.agent.harness import start_agent
from tests.client.stub import GREETING, Stub, friendly
from tests.waiting import DEADLINE, wait_until


@pytest.fixture
def lines(caplog, monkeypatch):
    """Return a function that waits for a first line of the client, and returns all."""
    monkeypatch.setattr(reports, "_of_watches", reports.new_troubles(once=True))
    return lambda: wait_until(
        lambda: [it.message for it in caplog.records if it.name == "discoagent.client"]
    )


def refusing(refused, error, incarnation=1):
    """Return the handler of an agent that refuses one operation."""

    def handler(operation, number, arguments):
        if operation == refused:
            return [(number, 1, error.to_json())]
        if operation == "hello":
            return [(number, 0, GREETING | {"incarnation": incarnation})]
        return friendly(operation, number, arguments)

    return handler


def test_a_refused_renewal(path, connect, lines):
    with Stub(path, refusing("renew", Refused("not yours"))) as stub, connect(path) as disco:
        web = disco.register("web", ttl="100ms")
        stub.wait_for("renew", 4)

        assert lines() == [f"{web.instance.name} was not renewed: not yours"]


def test_a_lease_that_has_expired(path, connect, lines):
    def late(operation, number, arguments):
        if operation == "renew":
            time.sleep(0.1)
            answer = Refused("busy") if next(renewals) == 0 else NoInstance("it is unknown")
            return [(number, 1, answer.to_json())]
        return friendly(operation, number, arguments)

    renewals = count()
    with Stub(path, late), connect(path) as disco:
        disco.register("web", ttl="100ms")
        wait_until(lambda: any("was renewed too late for its ttl" in it for it in lines()))


def test_a_refused_deregistration(path, connect, lines):
    with Stub(path, refusing("deregister", Refused("not yours"))), connect(path) as disco:
        name = disco.register("web").instance.name

    assert lines() == [f"{name} was not deregistered: not yours"]


def test_many_lost_registrations_are_one_line(path, connect, lines):
    with connect(path, timeout=DEADLINE) as disco:
        with Stub(path, friendly):
            disco.register_many([Spec("web", id=f"w{it}") for it in range(50)])
        with Stub(path, refusing("register", Refused("by policy"), incarnation=2)):
            (line,) = lines()

    assert line.endswith("is no longer registered: by policy (and 49 more for such a reason)")


def test_registrations_that_the_agent_has_no_room_for(path, connect, lines):
    with connect(path, timeout=DEADLINE) as disco:
        with Stub(path, friendly):
            disco.register("web", static=True)
        with Stub(path, refusing("hello", AgentUnavailable("it is full", kind="limit"))) as stub:
            stub.wait_for("hello", 3)

            assert lines() == ["registrations wait for the agent: it is full"]


def test_a_watch_that_the_agent_has_no_room_for(path, connect, lines):
    with connect(path, timeout=DEADLINE) as disco:
        with Stub(path, friendly):
            watch = disco.watch("web", on_link=lambda _: None)
            assert [next(watch).kind for _ in range(2)] == ["added", "synced"]
        with Stub(path, refusing("hello", AgentUnavailable("it is full", kind="limit"))) as stub:
            wait_until(lambda: watch.poll(0.05) or len(stub.seen) >= 3)

            assert lines() == ["a watch waits for the agent: it is full"]
        watch.close()


def test_a_restart_is_quiet_and_a_long_absence_is_not(
    tmp_path, connect, lines, monkeypatch, caplog
):
    with (
        start_agent(tmp_path) as agent,
        connect(agent.socket, timeout=DEADLINE, require=False) as disco,
    ):
        disco.register("web", port=1, static=True)
        watch = disco.watch("none")
        assert (next(watch).kind, disco.resolve("web").port) == ("synced", 1)
        agent.stop()
        assert (watch.poll(0.1), disco.resolve("web").port, caplog.messages) == (None, 1, [])

        monkeypatch.setattr(reports, "ABSENCE_SECONDS", 0)
        wait_until(lambda: watch.poll(0.05) or (disco.resolve("web") and len(lines()) >= 3))
        watch.close()

    assert sorted(it.partition(":")[0] for it in lines()) == [
        "a watch waits for the agent",
        "instances are chosen from earlier answers",
        "registrations wait for the agent",
    ]


def test_a_keeper_that_crashes(path, connect, lines, monkeypatch, caplog):
    with Stub(path, friendly), connect(path) as disco, monkeypatch.context() as patch:
        patch.setattr(HeldRegistrations, "pending_calls", lambda *_: 1 / 0)
        disco.register("web", static=True)
        (line,) = lines()

    assert line.startswith("registrations are no longer renewed or restored")
    assert "ZeroDivisionError" in caplog.text

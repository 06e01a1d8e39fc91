"""A handle whose instance was taken over leaves its successor alone."""

import shutil
import signal
import subprocess
import threading
import time
from contextlib import ExitStack

import pytest

from discoagent.client import Disco
from discoagent.errors import Conflict, InvalidRequest, NoInstance
from discoagent.model.check import Check
from discoagent.model.instance import Body
from discoagent.model.rows import BODY, OWNER
from tests.agent.harness import Cluster
from tests.client.relay import Relay
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

CHECK = Check.ttl("1h", initial="passing")
CALLS = {
    "update": lambda handle: handle.update(tag="old"),
    "ttl": lambda handle: handle.ttl("fail"),
    "renew": lambda handle: handle.renew(),
}


@pytest.fixture
def server():
    """Return a function that starts a process, and returns its pid."""
    with ExitStack() as stack:

        def start():
            process = stack.enter_context(subprocess.Popen(["sleep", "600"]))
            stack.callback(process.kill)
            return process.pid

        yield start


@pytest.fixture
def cluster():
    with Cluster("a") as cluster:
        yield cluster


def take_over(agent, service, **arguments):
    """Replace an instance as another process would, unknown to the clients of this one."""
    with agent.raw() as raw:
        return raw.register(service, id="x", replace=True, checks=[CHECK.packed()], **arguments)


def listed(agent, service):
    with agent.raw() as raw:
        return raw.list(service)


@pytest.mark.quick
@pytest.mark.parametrize("call", CALLS)
@pytest.mark.parametrize("former", ["this process", "another process"])
def test_its_calls_raise(agent, connect, server, former, call):
    service = f"calls-{server()}"
    with connect(agent.socket, timeout=DEADLINE) as disco:
        pid = None if former == "this process" else server()
        handle = disco.register(service, id="x", pid=pid, check=CHECK)
        lifetime = ["lease", 60_000] if call == "renew" else ["process", server()]
        successor = take_over(agent, service, lifetime=lifetime)

        with pytest.raises(NoInstance, match="belongs to another owner"):
            CALLS[call](handle)
        assert isinstance(handle.lost, NoInstance)
    assert listed(agent, service) == [successor]
    assert not [it for it in agent.findings() if service in str(it)]


def test_a_change_by_name_does_not_give_it_the_successor(agent, connect, server):
    service = f"named-{server()}"
    with connect(agent.socket, timeout=DEADLINE) as disco:
        handle = disco.register(service, id="x", pid=server())
        take_over(agent, service, lifetime=["process", server()])
        successor = disco.update(f"{service}/x", tag="new")

        handle.close()
        assert disco.list(service) == [successor]


def test_one_process_registers_both_servers(agent, connect, server):
    service = f"both-{server()}"
    with connect(agent.socket, timeout=DEADLINE) as disco:
        old = server()
        first = disco.register(service, id="x", pid=old)
        again = disco.register(service, id="x", pid=old, port=1)
        assert first.update(tag="old") == again.instance
        successor = disco.register(service, id="x", pid=server(), replace=True)

        for former in (first, again):
            with pytest.raises(NoInstance):
                former.update(tag="old")
            assert isinstance(former.lost, NoInstance)
            former.close()
        assert disco.list(service) == [successor.instance]
        assert successor.update(tag="new").tags == ("new",)


def test_a_replaced_lease_updates_its_successor_but_does_not_close_it(agent, server):
    with Disco(agent.socket, timeout=DEADLINE) as disco:
        handle = disco.register("lease", id="x", ttl="1h")
        take_over(agent, "lease", lifetime=["process", server()])

        successor = handle.update(tag="old")
        assert successor.lifetime.kind == "process"

        handle.close()
        assert disco.list("lease") == [successor]


def test_after_a_restart_of_the_agent(cluster, connect, server):
    """One handle is closed while the agent is away, and the other repeats its registration."""
    with connect(cluster["a"].socket, timeout=DEADLINE) as disco:
        closed, kept = (disco.register(it, id="x", pid=server()) for it in ("closed", "kept"))
        lifetime = ["process", server()]
        successors = [take_over(cluster["a"], it, lifetime=lifetime) for it in ("closed", "kept")]
        cluster["a"].stop()
        closed.close()
        cluster.start("a")

        assert isinstance(wait_until(lambda: kept.lost), NoInstance)
        with pytest.raises(NoInstance):
            kept.update(tag="old")
    with cluster["a"].raw() as raw:
        assert raw.list() == successors


def test_a_registration_without_an_answer_is_not_repeated_over_its_successor(
    agent, connect, server
):
    service = f"unanswered-{server()}"
    successors, timed_out = [], threading.Event()

    def before_answer(operation):
        if operation == "register" and not successors:
            successors.append(take_over(agent, service, lifetime=["process", server()]))
            timed_out.wait(DEADLINE)

    with (
        Relay(agent.socket, None) as relay,
        connect(relay.path, timeout=0.5, require=False) as disco,
    ):
        relay.before_answer = before_answer
        handle = disco.register(service, id="x", pid=server(), replace=True)
        timed_out.set()

        assert isinstance(wait_until(lambda: handle.lost), NoInstance)
    assert listed(agent, service) == successors


@pytest.mark.parametrize("order", [(0, 1, 2), (2, 1, 0), (1, 0, 2), (0, 2, 1)], ids=str)
def test_the_last_owner_gets_an_instance_that_the_agent_has_lost(cluster, server, order):
    """Three owners had it in turn. Each repeats its registration, and then changes it."""
    made = []
    for _ in order:
        with cluster["a"].raw() as raw:
            pid = server()
            wait_until(lambda: not made or _now_ms() > made[-1][1]["updated_ms"])
            row = raw.ask("register", service="s", id="x", lifetime=["process", pid], replace=True)
        made.append((pid, _restated(row["row"])))
    cluster["a"].stop(signal.SIGKILL)
    shutil.rmtree(cluster["a"].state)
    cluster.start("a")

    with cluster["a"].raw() as raw:
        for index in order:
            pid, before = made[index]
            try:
                raw.register("s", id="x", lifetime=["process", pid], **before)
            except Conflict, NoInstance:
                assert index != 2
            raw.ask("update", id="s/x", tag=[str(index)])
        assert [it.owner.pid for it in raw.list()] == [made[2][0]]


def _now_ms():
    return time.time_ns() // 10**6


def _restated(row):
    body = Body.unpack(row[BODY])
    return {"ref": body.ref, "registered_ms": body.registered_ms, "updated_ms": body.updated_ms}


def test_a_bad_owner(agent):
    with agent.raw() as raw:
        owner = raw.ask("register", service="bad")["row"][OWNER]
        for arguments in ({"id": "bad", "owner": owner}, {"owner": owner[:8]}):
            error = raw.refusal("drain", **arguments)
            assert (type(error), error.field) == (InvalidRequest, "owner")
        assert [it.state for it in raw.list("bad")] == ["passing"]

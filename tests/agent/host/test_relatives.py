"""Clients in other pid namespaces: the processes that they can name, and what they cannot do."""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from discoagent.agent.host import credentials, relatives
from discoagent.agent.host.credentials import NOBODY, ClientCredentials
from discoagent.errors import NoInstance
from discoagent.model.check import Check
from tests import processes
from tests.agent.harness import Cluster, Raw, scratch_directory
from tests.agent.host.puppet import puppet
from tests.agent.local_world import in_world, refusal
from tests.agent.users import as_user

pytestmark = pytest.mark.thorough

BOX = ["unshare", "--pid", "--mount-proc", "--kill-child"]
PLACES = {
    "root": (BOX, [], NOBODY),
    "user": (BOX, ["4001"], 4001),
    "nested": ([*BOX, *BOX], [], NOBODY),
    "user-namespace": ([*BOX, "--map-root-user"], [], NOBODY),
}
COMMAND = Check.exec(["true"]).packed()


def bind(client, name, pid=None, **more):
    return client("register", service="x", id=name, lifetime=["process", pid], **more)


def owners(asker):
    return {it.id: it.owner for it in asker.list("x")}


def pids_of(owner):
    return credentials.status_of(owner.pid).namespace_pids


def removal(events):
    event = events.until(lambda it: it.kind == "removed")
    return event.before.id, event.cause.partition(":")[0]


@pytest.mark.root("namespaces")
@pytest.mark.parametrize(("place", "user", "uid"), PLACES.values(), ids=PLACES)
def test_what_a_container_may_do(agent, asker, place, user, uid):
    events = asker.watch("x")
    with puppet(place, agent.socket, *user) as client:
        child = client("spawn")
        assert bind(client, "own") == bind(client, "child", child, wrapper=1) == "accepted"
        found = owners(asker)
        assert [(it.uid, pids_of(it)[-1]) for it in found.values()] == [(uid, child), (uid, 1)]
        own = found["own"].pid
        assert "own pid (1)" in bind(client, "child", child, wrapper=own)

        for of_the_host in (os.getpid(), own, credentials.parent(own)):
            assert bind(client, "y", of_the_host, shared=True).startswith("NoInstance")
        assert "outside of this container" in bind(client, "y", checks=[COMMAND])
        assert "outside of this container" in client("update", id="own", checks=[COMMAND])
        named = COMMAND | {"id": "c"}
        assert "outside of this container" in client("add-check", id="own", check=named)

        client("kill", pid=child)
        assert removal(events) == ("child", "exit")
        os.kill(own, signal.SIGKILL)
        assert removal(events) == ("own", "exit")


@pytest.mark.root("namespaces")
@pytest.mark.parametrize("place", ["root", "user-namespace"])
def test_what_the_hosts_root_has_bound_to_the_same_process(agent, asker, place):
    with puppet(PLACES[place][0], agent.socket) as client:
        bind(client, "own")
        lifetime = ["process", owners(asker)["own"].pid]
        roots = asker.register("x", id="roots", lifetime=lifetime)
        meta = asker.ask("track", topic="t", key="k", meta={}, lifetime=lifetime)["row"][1]

        assert bind(client, "roots", port=1).startswith("Conflict")
        assert bind(client, "roots", replace=True, shared=True).startswith("Refused")
        assert client("update", id="roots", port=1).startswith("Refused")
        assert client("deregister", id="roots", own=True).startswith("Refused")
        assert client("track", topic="t", key="k", meta={"a": 1}, id=meta).startswith("Conflict")
        assert client("untrack", topic="t", id=meta).startswith("Refused")
        assert roots in asker.list("x")


@pytest.mark.root("namespaces")
def test_two_containers_with_equal_pids(agent, asker):
    events = asker.watch("x")
    with puppet(BOX, agent.socket) as one, puppet(BOX, agent.socket) as two:
        child = one("spawn", user=4001)
        assert two("spawn") == child
        assert bind(one, "one", child) == bind(two, "two", child) == "accepted"
        first = owners(asker)["one"]
        assert first.uid == NOBODY
        assert bind(two, "y", first.pid).startswith("NoInstance")
        assert bind(two, "y", one("spawn")).startswith("NoInstance")

        assert f"(pid {child}, " in bind(one, "one")
        assert f"(pid {first.pid} as the agent sees it, " in bind(two, "one", child)

        two("kill", pid=child)
        assert removal(events) == ("two", "exit")
        assert owners(asker) == {"one": first}
        assert one("register", service="z") == two("register", service="z") == "accepted"
        assert len(asker.list("z")) == 2


@pytest.mark.root("namespaces")
def test_a_child_in_a_deeper_namespace_has_the_clients_number(agent, asker):
    with puppet(BOX, agent.socket) as client:
        child = client("spawn", nested=True)
        assert bind(client, "own") == bind(client, "child", child) == "accepted"
        found = owners(asker)
        assert pids_of(found["child"])[1:] == [child, 1]
        pid = found["child"].pid
        assert as_user(4001, lambda: relatives.outer_pid(found["own"].pid, child) == pid)


@pytest.mark.root("namespaces")
def test_a_client_that_has_entered_a_container(agent, asker):
    """Its parent is the host's, as under `docker exec`, so the search ends with itself."""
    with puppet(BOX, agent.socket) as first:
        bind(first, "first")
        enter = ["nsenter", "--pid", "-t", str(owners(asker)["first"].pid)]
        with puppet(enter, agent.socket) as client:
            assert bind(client, "own", client("getpid")) == "accepted"
            assert bind(client, "child", client("spawn")) == "accepted"
            for pid in (1, credentials.parent(owners(asker)["own"].pid)):
                assert "its ancestors there" in bind(client, "y", pid)


@pytest.mark.root("namespaces")
def test_an_agent_in_a_pid_namespace():
    """It sees the namespaces below its own, and neither those above nor those beside it."""
    with scratch_directory() as directory:
        path = f"{directory}/sock"
        flags = ["--config", "/dev/null", "--node", "a", "--bind", "127.0.0.1:0", "--socket", path]
        command = [*BOX, *processes.agent(*flags, "--state-dir", f"{directory}/state")]
        with processes.Running(command) as outer, Raw(path) as above:
            outer.line("^ready ")
            ((pid,),) = credentials.children_by_thread(outer.process.pid)
            within = ["nsenter", "--pid", "-t", str(pid), *BOX]
            with puppet(within, path) as below, puppet(BOX, path) as beside:
                assert bind(below, "below", 1) == "accepted"
                assert owners(above)["below"].pid != 1
                for said in (bind(beside, "y", 1), above.refusal("register", service="y").message):
                    assert re.search("pid: host.*shareProcessNamespace.*ttl", said)
                assert beside("register", service="y", lifetime=["lease", 9000]) == "accepted"
            os.kill(pid, signal.SIGTERM)
            assert outer.code() == 0


@pytest.mark.root("namespaces")
def test_a_restart_keeps_the_user_the_process_and_the_wrapper():
    with Cluster("a") as cluster, puppet(BOX, cluster["a"].socket) as client:
        child = client("spawn")
        assert bind(client, "own") == bind(client, "child", child, wrapper=1) == "accepted"
        with cluster["a"].raw() as asker:
            before = owners(asker)
        cluster["a"].stop()
        with cluster.start("a").raw() as asker:
            events = asker.watch("x")
            events.present()
            assert bind(client, "own") == "accepted"
            assert owners(asker) == before
            assert client("deregister", id="child", cause="exit:3") == "accepted"
            assert next(events).cause == "exit:3"
            os.kill(before["own"].pid, signal.SIGKILL)
            assert removal(events) == ("own", "exit")


@pytest.mark.quick
def test_a_pid_that_is_reused_while_its_connection_is_open():
    async def story(world):
        pid = os.getpid()
        start = credentials.start_time(pid) - 1
        earlier = ClientCredentials(4001, 4001, pid, in_container=True, start=start)
        for named in (None, pid, os.getppid()):
            error = refusal(world, "register", earlier, service="x", lifetime=["process", named])
            assert isinstance(error, NoInstance)

    in_world(story)


REUSED = """
import os, pathlib, socket, subprocess
from discoagent.agent.host.credentials import ClientCredentials
listener, client = socket.socket(socket.AF_UNIX), socket.socket(socket.AF_UNIX)
listener.bind("")
listener.listen()
if (pid := os.fork()) == 0:
    client.connect(listener.getsockname())
    os._exit(0)
os.wait()
pathlib.Path("/proc/sys/kernel/ns_last_pid").write_text(str(pid - 1))
assert subprocess.Popen(["sleep", "600"]).pid == pid
found = ClientCredentials.of(listener.accept()[0])
print(found.uid, found.in_container, found.start)
"""


@pytest.mark.root("namespaces")
def test_a_pid_that_is_reused_before_its_connection_is_accepted():
    kernel = tuple(map(int, re.findall(r"\d+", os.uname().release)[:2]))
    if kernel < (6, 5) or not Path("/proc/sys/kernel/ns_last_pid").exists():
        pytest.skip("needs Linux 6.5 with ns_last_pid")
    printed = subprocess.check_output([*BOX, sys.executable, "-c", REUSED], text=True)

    assert printed == f"{NOBODY} True None\n"


def test_the_search_is_bounded(monkeypatch):
    assert relatives.outer_pid(os.getpid(), os.getppid()) == os.getppid()
    monkeypatch.setattr(relatives, "SEARCHED_MAX", 1)
    assert relatives.outer_pid(os.getpid(), os.getppid()) is None

"""Without a thread or a descriptor, a call succeeds, or names the cause and changes nothing."""

import json
import shutil
import subprocess
import sys
from functools import partial

import pytest

from discoagent import Check, Disco
from discoagent.client import Registration, Track
from tests import shortages
from tests.agent.harness import Cluster, scratch_directory
from tests.processes import Running
from tests.soak import in_soak
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

STORIES = "tests.client.shortage_stories"
run_story = partial(shortages.run_story, STORIES)

# REF is the ref of a static meta. `leave` is missing, because it ends the agent.
CALLS = """
disco.add_check("db", discoagent.Check.ttl("1h", id="new"))
disco.at("-1ms", "db")
disco.broadcast("news", "said")
disco.change_keys("use", "3f9a1c22")
disco.checks()
disco.close()
disco.converged()
disco.datacenters()
disco.deregister("db")
disco.drain("db")
disco.drain_plan()
disco.end_turn("a")
disco.examine()
disco.forget("unknown")
disco.get("db")
disco.hello()
disco.history("db")
disco.join([])
disco.keys()
disco.list(all=True, filter="port > 0")
disco.list(all=True)
disco.listen("news")
disco.log_level("info")
disco.maint("db", duration="1h")
disco.may_register(discoagent.client.Spec("web"))
disco.members()
disco.metrics()
disco.lookups()
disco.monitor("info")
disco.node_checks()
disco.pause_traffic("other", in_advance=True)
disco.ping()
disco.presence("room")
disco.register("db", port=1, replace=True, wait_seen="all")
disco.register_many([discoagent.client.Spec("web")])
disco.reload(dry_run=True)
disco.remove_check("db", "old")
disco.renew("api")
disco.resolve("api", key="alice")
disco.resume_traffic("db")
disco.retrack("room", REF, {"away": True})
disco.services()
disco.settings()
disco.status()
disco.topics()
disco.track("room", "bob")
disco.tracked("room")
disco.traffic()
disco.ttl("db", "fail")
disco.untrack("room", REF)
disco.update("db", tag="v2")
disco.wait("api")
disco.wait_seen()
disco.wait_turn(keep={"unknown": 1})
disco.weight_traffic("other", 2, in_advance=True)
first(disco.watch("db"))
first(disco.watch_keys("room"))
first(disco.watch_mixed(["db"], ["room"]))
first(disco.watch_presence("room"))
disco.why("a")
disco.why_instance("db")
disco.why_service("db")
web.close()
web.renew()
web.ttl("fail")
web.update(port=2, weight=2)
bob.close()
bob.renew()
bob.update({"away": True})
""".strip().splitlines()
# By a single agent without a key, a turn, or that service.
REFUSED = ("disco.change_keys", "disco.end_turn", "disco.forget", "disco.join", "disco.wait_turn")


def test_the_table_has_each_public_call():
    lacking = [
        f"{prefix}.{name}"
        for prefix, kind in {"disco": Disco, "web": Registration, "bob": Track}.items()
        for name in dir(kind)
        if name[0] != "_" and callable(getattr(kind, name))
        if not any(f"{prefix}.{name}(" in it for it in CALLS)
    ]

    assert lacking == ["disco.leave"]


def prepare(disco):
    """Restore the entries that the calls use, and return the ref of the meta."""
    for it in disco.list(all=True):
        disco.deregister(it.name)
    for it in disco.tracked("room"):
        disco.untrack("room", it.ref)
    disco.register("db", port=1, check=Check.ttl("1h", id="old"), static=True, hold=False)
    disco.register("api", port=2, ttl="1h", hold=False)
    return disco.track("room", "alice", static=True, hold=False).ref


def entries(disco):
    return disco.list(all=True), disco.tracked("room")


def answer(program, line, pattern):
    seen = len(program.lines)
    print(line, file=program.process.stdin, flush=True)
    return program.line(pattern, after=seen)


def cases():
    for kind in ("Disco", "AsyncDisco"):
        yield kind, "threads", "nothing"
        yield kind, "0", "ping"
        for free, before in (("0", "nothing"), ("1", "nothing"), ("1", "ping"), ("2", "nothing")):
            yield pytest.param(kind, free, before, marks=pytest.mark.soak)


@pytest.mark.parametrize(("kind", "shortage", "before"), list(cases()))
def test_each_call(agent, kind, shortage, before):
    argv = [sys.executable, "-m", "tests.client.shortage_calls", kind, agent.socket, shortage]
    faults = []
    with (
        Disco(agent.socket, timeout=DEADLINE) as disco,
        Running([*argv, before], stdin=subprocess.PIPE) as program,
    ):
        shortages.skip_unless_bound(program)
        for call in CALLS:
            answer(program, json.dumps(call.replace("REF", repr(prepare(disco)))), "^ready$")
            found, seen = entries(disco), len(program.lines)
            error = json.loads(answer(program, "", "^outcome (.*)")[1])
            if error is not None:
                if entries(disco) != found:
                    faults.append((call, "has changed something", error))
                again = json.loads(answer(program, "", "^outcome (.*)")[1])
                if again is not None and not call.startswith(REFUSED):
                    faults.append((call, "fails afterwards", again))
                elif error != again and shortages.cause_of(shortage) not in error:
                    faults.append((call, "hides the cause", error))
            assert program.line(r"^ended (\d+)$", after=seen)[1] == "0"

    assert not faults, "\n".join(map(str, faults))


@pytest.mark.parametrize("shortage", ["threads", "0"])
def test_a_failed_registration_neither_adds_nor_replaces_nor_changes(agent, shortage):
    assert run_story("failed_registrations", agent.socket, shortage) == ""


def test_a_refused_registration_leaves_no_thread(agent):
    assert run_story("refused_registrations", agent.socket) == ""


def test_the_next_call_removes_what_came_after_a_timeout(agent):
    assert shortages.NO_THREAD in run_story("late_answer", agent.socket, agent.pid)


def test_an_asyncio_client_closes_and_warns_of_what_it_cannot_end(agent):
    assert shortages.NO_THREAD in run_story("close_without_an_answer", agent.socket, agent.pid)


def test_a_worker_does_not_mistake_itself_for_its_server(agent):
    assert run_story("shared_instance", agent.socket) == ""


def test_a_client_without_a_free_descriptor_registers_again_after_a_restart():
    with Cluster("a") as cluster:
        argv = [sys.executable, "-m", STORIES, "restart", cluster["a"].socket]
        with Running(argv, stdin=subprocess.PIPE) as program:
            shortages.skip_unless_bound(program)
            program.line("^registered$")
            cluster["a"].stop()
            shutil.rmtree(cluster["a"].state)

            with cluster.start("a").raw() as raw:
                wait_until(lambda: raw.list("restored"))


@pytest.mark.parametrize("shortage", ["threads", "0", in_soak("3")])
def test_an_agent_for_tests_leaves_nothing(shortage):
    with scratch_directory() as directory:
        assert run_story("agent_for_tests", directory, shortage) == ""

"""A client in the child of a fork, and in the next event loop."""

import asyncio
import subprocess
import sys
from pathlib import Path

import pytest

from discoagent.aio import AsyncDisco
from discoagent.client import Disco
from tests.agent.harness import AgentProcess, start_agent
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

PRELUDE = """
import asyncio, gc, multiprocessing, os, signal, sys, threading, warnings
from discoagent import Disco, DiscoError
from discoagent.aio import AsyncDisco
warnings.filterwarnings("ignore", "This process .* is multi-threaded")

def in_child(work):
    if (child := os.fork()) == 0:
        signal.alarm(20)
        work()
        gc.collect()
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0

def sockets():
    links = (os.path.realpath(f"/proc/self/fd/{it}") for it in os.listdir("/proc/self/fd"))
    return sum("socket:" in it for it in links)

def kind_of(ask):
    try:
        ask()
    except DiscoError as error:
        return error.kind

def ids(instances):
    return [it.id for it in instances]
"""


def lines_of(agent: AgentProcess, program: str) -> list[str]:
    """Run a program, which must end well and write nothing to stderr."""
    ran = subprocess.run(
        [sys.executable, "-u", "-W", "default", "-c", PRELUDE + program, agent.socket],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert (ran.stderr, ran.returncode) == ("", 0)
    return ran.stdout.splitlines()


@pytest.mark.quick
def test_each_process_has_its_own_registrations_and_connections(agent: AgentProcess) -> None:
    program = """
disco = Disco(sys.argv[1], timeout=30)
web = disco.register("own", id="parent")
watch = disco.watch("own")

def grandchild():
    disco.register("own", id="grandchild")
    print(ids(disco.list("own")))
    disco.close()

def child():
    print(sockets(), kind_of(lambda: next(watch)), kind_of(lambda: web.update(port=1)))
    disco.register("own", id="child")
    in_child(grandchild)
    print(ids(disco.list("own")))
    web.close(), watch.close(), disco.close()

in_child(child)
print(ids(disco.list("own")), web.update(port=2).port)
print(next(it.kind for it in watch if it.instance and it.instance.port == 2))
disco.close()
in_child(lambda: print(kind_of(disco.ping)))
"""
    assert lines_of(agent, program) == [
        "0 fork fork",
        "['child', 'grandchild', 'parent']",
        "['child', 'parent']",
        "['parent'] 2",
        "updated",
        "closed",
    ]


def test_a_child_that_ends_as_a_program_does_leaves_the_parent_alone(agent: AgentProcess) -> None:
    program = """
with Disco(sys.argv[1], timeout=30) as disco, disco.register("ends", id="a") as web:
    if (child := os.fork()) == 0:
        sys.exit()
    os.waitpid(child, 0)
    print(web.update(port=1).port)
"""
    assert lines_of(agent, program) == ["1"]


def test_a_fork_while_other_threads_hold_locks_and_wait_for_answers(agent: AgentProcess) -> None:
    program = """
from discoagent.client.registration import succession
disco = Disco(sys.argv[1], timeout=30)
disco.register("locks", id="parent")
locks = [disco._pool._lock, disco._requests.keeper._lock, disco._state.making]
locks.append(succession._newest_lock)
holding, forked = threading.Event(), threading.Event()

def hold():
    with disco._pool.connection():
        for lock in locks:
            lock.acquire()
        holding.set()
        forked.wait()
        for lock in locks:
            lock.release()

def child():
    print(sockets(), disco.register("locks", id="child").instance.id)
    disco.close()

threading.Thread(target=hold).start()
holding.wait()
in_child(child)
forked.set()
print(ids(disco.list("locks")))
disco.close()
"""
    assert lines_of(agent, program) == ["0 child", "['parent']"]


def test_no_thread_is_at_work_when_a_call_returns_before_a_fork_in_c(agent: AgentProcess) -> None:
    program = """
import ctypes, socket, time
from discoagent.client._sync import connection, keeper
connection.RETRY_SECONDS = (60,)
at_work = []

def slow(work):
    def slowly(*arguments):
        at_work.append(work)
        until = time.monotonic() + 0.03
        while time.monotonic() < until:
            pass
        at_work.pop()
        return work(*arguments)
    return slowly

keeper.Keeper._done = slow(keeper.Keeper._done)
keeper.Keeper._pending_calls = slow(keeper.Keeper._pending_calls)
connection.Connection._read_overdue = slow(connection.Connection._read_overdue)
fork = ctypes.CDLL(None).fork  # as in uWSGI: without the GIL, and without Python's hooks

def then_fork(name):
    if (child := fork()) == 0:
        os._exit(0)
    for _ in range(2_000):
        if ended := os.waitpid(child, os.WNOHANG)[0]:
            break
        time.sleep(0.005)
    else:
        os.kill(child, signal.SIGKILL)
    print(name, "hangs" if not ended else "is at work" if at_work else "forks")

disco = Disco(sys.argv[1], timeout=30)
disco.register("c", id="first"), then_fork("register")
disco.register("c", id="lease", ttl="1h"), then_fork("lease")
disco.close()
with Disco(sys.argv[1], timeout=30) as disco:
    disco.track("c", "alice"), then_fork("track")

away = Disco(sys.argv[1] + "-none", timeout=30, require=False)
draft = away.register("c", id="draft")
then_fork("draft")
draft.close(), then_fork("close")

with socket.socket(socket.AF_UNIX) as silent:
    silent.bind(sys.argv[1] + "-silent"), silent.listen()
    pool = connection.ConnectionPool(silent.getsockname(), 30)
    with pool.connection() as late:
        late.exchange([connection.calls.ping()], 0, lambda *_: None)
    then_fork("timeout")
    os.unlink(silent.getsockname())
"""
    calls = ["register", "lease", "track", "draft", "close", "timeout"]

    assert lines_of(agent, program) == [f"{it} forks" for it in calls]


def test_the_workers_of_multiprocessing(agent: AgentProcess) -> None:
    program = """
disco, awaited = Disco(sys.argv[1], timeout=30), AsyncDisco(sys.argv[1], timeout=30)
disco.ping(), asyncio.run(awaited.register("pool", id="parent"))
print(threading.active_count())

def work(_):
    return ids(disco.list("pool")) + ids(asyncio.run(awaited.list("pool")))

with multiprocessing.get_context("fork").Pool(2) as pool:
    print(pool.map(work, range(6)) == [["parent", "parent"]] * 6)
asyncio.run(awaited.close())
print(disco.list("pool"))
disco.close()
"""
    assert lines_of(agent, program) == ["1", "True", "[]"]


def test_a_fork_within_a_running_loop(agent: AgentProcess) -> None:
    program = """
disco = AsyncDisco(sys.argv[1], timeout=30)

async def child(web, watch):
    for asked in (anext(watch), web.update(port=1)):
        try:
            await asked
        except DiscoError as error:
            print(error.kind)
    await disco.register("running", id="child")
    print(ids(await disco.list("running")))
    await web.close(), await watch.close(), await disco.close()

async def parent():
    async with disco:
        web, watch = await disco.register("running", id="parent"), await disco.watch("running")
        in_child(lambda: asyncio.run(child(web, watch)))
        print(ids(await disco.list("running")), (await anext(watch)).kind)

asyncio.run(parent())
"""
    assert lines_of(agent, program) == ["fork", "fork", "['child', 'parent']", "['parent'] added"]


def test_the_loop_of_the_parent_is_refused(agent: AgentProcess) -> None:
    program = """
disco, loop = AsyncDisco(sys.argv[1], timeout=30), asyncio.new_event_loop()
loop.run_until_complete(disco.ping())
in_child(lambda: print(kind_of(lambda: loop.run_until_complete(disco.ping()))))
print(loop.run_until_complete(disco.ping())["node"])
loop.close()
asyncio.run(disco.close())
"""
    assert lines_of(agent, program) == ["fork", "a"]


def test_registrations_and_watches_go_on_in_the_next_loop(agent: AgentProcess) -> None:
    disco = AsyncDisco(agent.socket, timeout=DEADLINE)

    async def first():
        watch = await disco.watch("loops")
        assert (await anext(watch)).kind == "synced"
        return watch, await disco.register("loops", port=1)

    async def second():
        assert (await web.update(port=2)).port == 2
        async for event in watch:
            if event.instance and event.instance.port == 2:
                return

    watch, web = asyncio.run(first())
    asyncio.run(asyncio.wait_for(second(), DEADLINE))
    asyncio.run(disco.close())

    with Disco(agent.socket, timeout=DEADLINE) as other:
        assert other.list("loops") == []


def test_the_next_loop_registers_again_with_a_restarted_agent(tmp_path: Path) -> None:
    with start_agent(tmp_path) as agent:
        disco = AsyncDisco(agent.socket, timeout=DEADLINE)
        asyncio.run(disco.register("job", ttl=1))
        with Disco(agent.socket, timeout=DEADLINE) as other:
            wait_until(lambda: not other.list("job"))
        agent.stop()

    async def second():
        async with disco:
            return await disco.wait("job", timeout=DEADLINE)

    with start_agent(tmp_path):
        assert len(asyncio.run(second())) == 1

"""Several registrations of one id in a process: an earlier one never harms a later one."""

import asyncio
import os
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack

import pytest

from discoagent.aio import AsyncDisco
from tests.client.cuts.callers import CALLERS
from tests.client.relay import Relay
from tests.waiting import DEADLINE, until, wait_until

LATE = 0.05  # seconds; enough for a `register` that does not wait for the deregistration


async def cancel(disco, call):
    """Cancel a call that has begun, and wait until the client has completed it."""
    task = asyncio.Task(call)
    await asyncio.sleep(0)
    task.cancel()
    await asyncio.gather(task, *disco._requests.keeper._changes, return_exceptions=True)


@pytest.mark.parametrize("hold", [True, False])
@pytest.mark.parametrize("closed", ["client", "handle"])
@pytest.mark.parametrize("ends", ["before the answer", "after the answer"])
def test_a_deregistration_that_is_overtaken(agent, connect, ends, closed, hold):
    """The agent gets the new registration first, then the end of the former one."""
    answered = threading.Event()

    def before_answer(operation):
        if operation == "register" and not answered.is_set():
            if ends == "before the answer":
                relay.release()
                closing.result(DEADLINE)
            answered.set()

    with (
        Relay(agent.socket, "deregister") as relay,
        ThreadPoolExecutor() as threads,
        connect(relay.path, timeout=DEADLINE) as former,
        connect(relay.path, timeout=DEADLINE) as later,
    ):
        handle = former.register("s", id="x")
        closing = threads.submit((former if closed == "client" else handle).close)
        del handle
        assert relay.holding.wait(DEADLINE)
        relay.before_answer = before_answer
        registering = threads.submit(later.register, "s", id="x", port=5, hold=hold)
        assert answered.wait(DEADLINE)
        wait([registering], LATE)
        relay.release()
        closing.result(DEADLINE)

        with registering.result(DEADLINE) as made:
            assert later.list("s") == [made.instance]
            assert made.instance.port == 5
        assert later.list("s") == []


def test_a_late_untrack_ends_only_its_own_meta(agent, connect):
    with (
        Relay(agent.socket, "untrack") as relay,
        ThreadPoolExecutor() as threads,
        connect(relay.path, timeout=DEADLINE) as former,
        connect(relay.path, timeout=DEADLINE) as later,
    ):
        former.track("room", "alice")
        closing = threads.submit(former.close)
        assert relay.holding.wait(DEADLINE)
        made = later.track("room", "alice")
        relay.release()
        closing.result(DEADLINE)

        assert later.presence("room") == {"alice": [made.meta]}


@pytest.mark.parametrize("hold", [True, False])
def test_a_deregistration_that_a_draft_overtakes(agent, connect, hold):
    with (
        Relay(agent.socket, "deregister") as relay,
        ThreadPoolExecutor() as threads,
        connect(relay.path, timeout=DEADLINE) as former,
        connect(relay.path, timeout=DEADLINE, require=False) as later,
    ):
        closing = threads.submit(former.register("drafted", id="x").close)
        assert relay.holding.wait(DEADLINE)
        os.rename(relay.path, f"{relay.path}.away")
        draft = later.register("drafted", id="x", port=5, hold=hold)
        os.rename(f"{relay.path}.away", relay.path)
        wait_until(lambda: "@" in draft.name)

        relay.release()
        closing.result(DEADLINE)

        assert [it.port for it in later.wait("drafted", timeout=DEADLINE)] == [5]
        draft.close()
        assert later.list("drafted") == []


@pytest.mark.parametrize("lifetime", ["shared", "static"])
async def test_a_cancelled_register_leaves_what_a_closed_handle_has_not_ended(agent, lifetime):
    static = lifetime == "static"
    with agent.raw() as other:
        async with AsyncDisco(agent.socket, timeout=DEADLINE) as disco:
            closed = await disco.register(lifetime, id="x", static=static, shared=not static)
            await closed.close()
            if static:
                other.register(lifetime, id="x", lifetime=["static"])

            await cancel(disco, disco.register(lifetime, id="x", port=5, static=static, hold=False))
            await closed.close()

        assert [it.port for it in other.list() if it.service == lifetime] == [5]


@pytest.mark.parametrize("kind", CALLERS)
@pytest.mark.parametrize("newer_is_draft", [True, False])
def test_a_late_draft_leaves_the_newer_registration(agent, path, kind, newer_is_draft):
    with ExitStack() as stack, agent.raw() as raw:
        older = CALLERS[kind](f"{path}2", stack, require=False)  # another name of the same socket
        newer = CALLERS[kind](path, stack, require=False)
        os.symlink(path, f"{path}2")
        for caller in (older, newer):
            stack.callback(caller.run, caller.disco.close)
        older.is_keeper_late = True
        older.run(lambda: older.disco.register("late", id="x", port=1))
        if not newer_is_draft:
            os.symlink(agent.socket, path)
        handle = newer.run(lambda: newer.disco.register("late", id="x", port=2))
        if newer_is_draft:
            os.symlink(agent.socket, path)
        wait_until(lambda: "@" in handle.name)

        older.is_keeper_late = False
        wait_until(lambda: older.is_settled(raw.ask("hello")["incarnation"]))
        older.run(older.disco.close)

        assert [it.port for it in raw.list("late")] == [2]


async def test_a_cancelled_draft_leaves_the_instance_of_an_earlier_one(agent, path):
    async with AsyncDisco(path, timeout=DEADLINE, require=False) as disco:
        handle = await disco.register("kept", id="x")
        repetition = await disco.register("kept", id="x")
        disco._requests.keeper.abandon(repetition._held)  # an eager task would finish uncancelled
        os.symlink(agent.socket, path)

        await until(lambda: "@" in handle.name)  # a watch may show it before the answer arrives
        assert await disco.list("kept")
        await handle.close()
        assert await disco.list("kept") == []


def test_a_draft_that_is_never_sent_leaves_that_of_another_client(agent, path, connect):
    with connect(path, timeout=DEADLINE, require=False) as older:
        older.register("unsent", id="x", port=1, shared=True)
        with connect(path, require=False) as newer:
            newer.register("unsent", id="x", port=2, shared=True)
        os.symlink(agent.socket, path)

        assert [it.port for it in older.wait("unsent", timeout=DEADLINE)] == [1]

"""Listeners of one user resume together, while the restarted agent looks up that user's groups."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack

import pytest

from discoagent import Disco
from discoagent.aio import AsyncDisco
from tests.agent.harness import scratch_directory, start_agent
from tests.agent.users import STRANGER, as_user
from tests.waiting import DEADLINE, until, wait_until

pytestmark = pytest.mark.thorough

CLIENTS, EACH = 4, 100


async def next_event(listener):
    while (message := await anext(listener)).kind == "missed":
        pass
    return message.event


async def listen(socket):
    async with AsyncExitStack() as stack:
        links, listeners = [], []
        for _ in range(CLIENTS):
            disco = await stack.enter_async_context(AsyncDisco(socket, timeout=DEADLINE))
            listeners += [await disco.listen("user:1", on_link=links.append) for _ in range(EACH)]
        events = asyncio.gather(*map(next_event, listeners))
        await disco.track("ready", "listeners")
        await until(lambda: links.count(True) == len(listeners) or events.done())
        await disco.broadcast("user:1", "hello")
        return await events


@pytest.mark.root
def test_no_listener_ends_with_a_restart():
    with scratch_directory() as directory, ExitStack() as agents, ThreadPoolExecutor(1) as threads:
        directory.chmod(0o755)
        config = directory / "agent.toml"
        policy = f'listen = {{ "user:*" = ["{STRANGER}"] }}'
        config.write_text(f'socket_mode = "0666"\n[policy]\n{policy}')
        arguments = ["--config", str(config)]
        agent = agents.enter_context(start_agent(directory, arguments=arguments))

        def restart():
            with Disco(agent.socket, timeout=DEADLINE) as disco:
                wait_until(lambda: disco.presence("ready"))
            agent.stop()
            agents.enter_context(start_agent(directory, arguments=arguments))

        restarted = threads.submit(restart)
        events = as_user(STRANGER, lambda: asyncio.run(listen(agent.socket)))
        restarted.result()

    assert events == ["hello"] * CLIENTS * EACH

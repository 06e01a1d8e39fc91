"""What has ended is freed without the garbage collector, which an agent runs very rarely."""

import asyncio
import gc
import weakref
from collections.abc import Iterator

import pytest

from discoagent.mesh.dialling import dial
from tests.mesh.peers import Peer, peers
from tests.waiting import until


@pytest.fixture(autouse=True)
def without_collector() -> Iterator[None]:
    gc.disable()
    yield
    gc.enable()


async def test_a_closed_link_is_freed() -> None:
    with peers(Peer("a"), Peer("b")) as (a, b):
        a.transport.connect(b.endpoint)
        link = weakref.ref(a.transport._links[b.endpoint])
        await until(lambda: a.transport._links[b.endpoint].up)

        a.transport.disconnect(b.endpoint)

        await until(lambda: link() is None)


async def test_the_task_of_a_dial_is_freed() -> None:
    with peers(Peer("a")) as (a,):
        dialling = asyncio.create_task(dial(a.endpoint))
        await dialling
        task = weakref.ref(dialling)

        del dialling

        await until(lambda: task() is None)

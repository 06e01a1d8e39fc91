"""Publishes a logout, on which `logouts` acts in every server."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, overload

from discoagent.aio import AsyncDisco
from discoagent.api import rules
from discoagent.client.specs import MetaSpec
from discoagent.errors import AgentUnavailable, TimeoutExpired
from discoagent.phoenix import hub
from discoagent.phoenix.logouts import LOGOUT_LEASE_SECONDS, LOGOUT_TOPIC
from discoagent.phoenix.shared import RETRY_SECONDS

if TYPE_CHECKING:
    from discoagent.client import Disco


@overload
def disconnect(disco: AsyncDisco, socket_id: object) -> Coroutine[Any, Any, None]: ...
@overload
def disconnect(disco: "Disco", socket_id: object) -> None: ...
def disconnect(disco: "AsyncDisco | Disco", socket_id: object) -> Coroutine[Any, Any, None] | None:
    """Close every socket with this id in the datacenter. End the login first: clients reconnect.

    It returns when the agent has the logout.

    Args:
        disco: a client. With an AsyncDisco, await the result.
        socket_id: what `on_connect` has returned; it is converted with `str`.

    Raises:
        InvalidRequest: the id is None, True, False or not a valid key.
        Refused: this user may not track on the topic `phoenix:disconnect`.
        AgentUnavailable: the agent was absent for 10 s or did not answer, also with
            `require=False`.
    """
    if socket_id is None or isinstance(socket_id, bool):
        rules.refuse("socket_id", "an id that on_connect has returned", socket_id)
    key = rules.topic(str(socket_id), "socket_id")
    call = MetaSpec(LOGOUT_TOPIC, key, {}, ttl=LOGOUT_LEASE_SECONDS).register_call()
    # With `require=False`, `track` would return before the agent has the meta.
    ask: Callable[[], Any] = partial(disco._pool.ask, call)  # noqa: SLF001
    if isinstance(disco, AsyncDisco):
        return _publish_async(ask)
    _publish(ask)
    return None


def _publish(ask: Callable[[], object]) -> None:
    deadline = time.monotonic() + hub.AGENT_WAIT_SECONDS
    while True:
        try:
            ask()
        except TimeoutExpired as error:  # no retry: a stalled agent would execute both requests
            raise AgentUnavailable(error.message) from error
        except AgentUnavailable:
            if time.monotonic() + RETRY_SECONDS >= deadline:
                raise
            time.sleep(RETRY_SECONDS)
        else:
            return


async def _publish_async(ask: Callable[[], Awaitable[object]]) -> None:
    async with hub.waiting_for_agent():
        try:
            while True:
                with suppress(AgentUnavailable):
                    await ask()
                    return
                await asyncio.sleep(RETRY_SECONDS)
        except TimeoutExpired as error:
            raise AgentUnavailable(error.message) from error

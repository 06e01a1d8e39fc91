# Made from _async/polling.py by tests/tools/unasync.py.
"""Waiting for instances of other datacenters. It polls: a watch does not tell that it is stale."""

import math
import time
from collections.abc import Callable

from discoagent.client._sync.connection import ConnectionPool
from discoagent.client.session import Call
from discoagent.errors import AgentUnavailable, DatacenterUnreachable, TimeoutExpired
from discoagent.model.instance import Instance

PAUSE_SECONDS = 0.2


def poll_until(
    pool: ConnectionPool,
    call: Call[list[Instance]],
    met: Callable[[list[Instance]], bool],
    *,
    seconds: float | None,
    stale_ok: bool = False,
    report: Callable[[str], None] = lambda _: None,
) -> list[Instance]:
    """Repeat a query until its answer is complete, fresh, and meets a condition; return that.

    `report` gets each new reason why there is no such answer. Raises TimeoutExpired, which has the
    last state, after `seconds`. Only the first query fails if the agent is away.
    """
    end = time.monotonic() + (math.inf if seconds is None else seconds)
    required = pool.require
    reported = ""
    while True:
        bounded = min(call.extra_seconds, max(end - time.monotonic() - pool.timeout, 0))
        try:
            found = pool.ask(call._replace(extra_seconds=bounded))
        except (DatacenterUnreachable, AgentUnavailable, TimeoutExpired) as error:
            if required and not isinstance(error, DatacenterUnreachable) and time.monotonic() < end:
                raise
            hindrance, state = error.kind, error.message
        else:
            quality = pool.quality
            stale = quality.datacenter is not None and quality.stale_ms is not None and not stale_ok
            if not stale and not quality.partial and met(found):
                return found
            hindrance = f"datacenter {quality.datacenter} is silent" if stale else ""
            usable = sum(it.usable for it in found)
            state = hindrance or f"{usable} of {len(found)} instances are usable"
        left = end - time.monotonic()
        if left > 0 and hindrance not in ("", reported):
            report(state)
        required, reported = False, hindrance
        time.sleep(max(min(PAUSE_SECONDS, left), 0))
        if left <= PAUSE_SECONDS:
            raise TimeoutExpired(f"{state}; timed out after {seconds:g} s")

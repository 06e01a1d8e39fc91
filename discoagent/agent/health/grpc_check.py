"""The `grpc` check: a call of `grpc.health.v1.Health/Check` on a new connection.

Only SERVING passes. The library is grpclib, which runs in the event loop on a socket of ours:
grpcio cannot skip the verification of a certificate, connects by itself, and starts threads.
"""

import asyncio
from functools import partial

from discoagent.agent.health.connector import Cancel, Connector
from discoagent.agent.health.grpc_call import ask_health, load_channel_class
from discoagent.agent.health.host_names import HostNames
from discoagent.agent.health.state import CheckOutcome
from discoagent.agent.health.targets import Barred
from discoagent.agent.health.tcp_check import Done
from discoagent.model.check import Check
from discoagent.system.extras import missing


class GrpcChecks:
    """Runs `grpc` checks."""

    def __init__(self, connector: Connector) -> None:
        self._connector = connector

    def ask(
        self, check: Check, where: tuple[str, int], barred: Barred, names: HostNames, done: Done
    ) -> Cancel:
        """Call a server; `done` is called once, unless the returned function is called first."""
        return self._connector.start(check, partial(self._ask, check, where, barred, names), done)

    async def _ask(
        self, check: Check, where: tuple[str, int], barred: Barred, names: HostNames
    ) -> CheckOutcome:
        connector = self._connector
        try:
            await connector.load(_load)
        except ImportError as error:  # the check was stored, and the library is gone
            return CheckOutcome.failed(str(error))
        tls = await connector.tls(check, where[0], "h2") if check.tls else {}
        name = (check.target or "").partition("/")[2]
        # A proxy routes by the authority, so it has the name that the certificate has.
        host = tls["server_hostname"] if tls and check.tls_server_name else where[0]
        timeout = check.timeout_ms / 1000
        deadline = connector.loop.time() + timeout
        found = await names.find(where[0], timeout)
        if isinstance(found, CheckOutcome):
            return found
        connect = partial(connector.connect, found, where[1], barred)
        async with asyncio.timeout_at(deadline):
            return await ask_health((host, where[1]), name, tls, connect)


def _load() -> None:
    if problem := missing("grpclib"):
        raise ImportError(problem)
    load_channel_class()

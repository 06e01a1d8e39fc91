"""The `http` check: a request, by default GET, and the status of its response.

2xx passes, 429 warns, everything else fails, also if the body never ends. With `match` the first
64 KiB of the body must contain that text. At most five redirects are followed. Each request uses a
new connection, because a service that accepts none is not healthy. There are no cookies and no
proxies.

The client is our own because aiohttp would add 11 MiB to each agent.
"""

import asyncio
from contextlib import closing, suppress
from functools import partial
from urllib.parse import SplitResult, urlsplit

from discoagent.agent.health.connector import Cancel, Connector
from discoagent.agent.health.host_names import HostNames
from discoagent.agent.health.http_request import PORTS, Request, site_of
from discoagent.agent.health.http_response import Body, Head, read_head
from discoagent.agent.health.state import OUTPUT_BYTES, CheckOutcome
from discoagent.agent.health.targets import Barred
from discoagent.agent.health.tcp_check import Done
from discoagent.model.check import CRITICAL, PASSING, WARNING, Check

REDIRECTS_MAX = 5
BODY_BYTES_MAX = 64 * 1024
TOO_MANY_REQUESTS = 429
REDIRECTS = (301, 302, 303, 307, 308)
OUTPUT_SECONDS = 0.25  # the wait for a body that only the output needs
HIDDEN_LENGTH_MIN = 6  # shorter values of headers occur in an output by chance

Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class HttpChecks:
    """Runs `http` checks."""

    def __init__(self, connector: Connector) -> None:
        self._connector = connector
        self._loop = connector.loop

    def ask(self, check: Check, url: str, barred: Barred, names: HostNames, done: Done) -> Cancel:
        """Request a URL; `done` is called once, unless the returned function is called first."""

        def report(outcome: CheckOutcome) -> None:
            state, output, reason = outcome
            done(CheckOutcome(state, _discreet(output, check), _discreet(reason, check)))

        return self._connector.start(check, partial(self._ask, check, url, barred, names), report)

    async def _ask(self, check: Check, url: str, barred: Barred, names: HostNames) -> CheckOutcome:
        """Run the check once. Raises an exception if there is no valid response."""
        if url.startswith("https:"):
            await self._connector.tls(check, "")  # loading the certificates does not count
        timeout = check.timeout_ms / 1000
        deadline = self._loop.time() + timeout
        request = Request(urlsplit(url), check.header, check.method, check.body)
        own_host = request.at.hostname
        for _ in range(REDIRECTS_MAX + 1):
            at = request.at
            # Another host is verified by its own name.
            asked = check if at.hostname == own_host else check._replace(tls_server_name=None)
            called = None if at.hostname == own_host else "the host of a redirect"
            found = await names.find(at.hostname or "", timeout, until=deadline, called=called)
            if isinstance(found, CheckOutcome):
                return found
            async with asyncio.timeout_at(deadline):
                reader, writer = await self._connect(asked, at, found, barred)
            with closing(writer):
                writer.write(request.encode())
                async with asyncio.timeout_at(deadline):
                    head = await read_head(reader)
                where = head.headers.get("location")
                if head.status not in REDIRECTS or where is None:
                    if request.method == "HEAD":  # the headers describe a body that never comes
                        head = head._replace(headers={"content-length": "0"})
                    return await self._judge(reader, head, check.match, deadline)
            request = request.redirected(head.status, where)
            if check.same_origin and site_of(request.at) != site_of(at):
                return CheckOutcome.failed("redirected to another scheme, host or port")
        return CheckOutcome.failed(f"more than {REDIRECTS_MAX} redirects")

    async def _judge(
        self, reader: asyncio.StreamReader, head: Head, match: str | None, deadline: float
    ) -> CheckOutcome:
        """Read as much of the body as the outcome needs, and return that."""
        state = PASSING if 200 <= head.status < 300 else CRITICAL
        if head.status == TOO_MANY_REQUESTS:
            state = WARNING
        if state == PASSING and match is not None:
            body = Body(BODY_BYTES_MAX, until=match.encode())
        else:
            body = Body(OUTPUT_BYTES)
            deadline = min(deadline, self._loop.time() + OUTPUT_SECONDS)
        with suppress(TimeoutError):
            async with asyncio.timeout_at(deadline):
                await body.read(reader, head)
        said, brief = f"{head.status} {head.reason}".rstrip(), f"status {head.status}"
        if state == PASSING and match is not None and not body.found:
            lacks = f", but the body lacks {match!r}"
            state, said, brief = CRITICAL, said + lacks, brief + lacks
        text = body.data[:OUTPUT_BYTES].decode(errors="replace")
        return CheckOutcome(state, f"{said}\n{text}".rstrip(), brief)

    async def _connect(
        self, check: Check, at: SplitResult, found: list[str], barred: Barred
    ) -> Streams:
        host, port = at.hostname or "", at.port or PORTS[at.scheme]
        tls = await self._connector.tls(check, host) if at.scheme == "https" else {}
        return await self._connector.connect(
            found, port, barred, lambda it: asyncio.open_connection(sock=it, **tls)
        )


def _discreet(text: str, check: Check) -> str:
    """Hide the headers and the body if a server repeats them: operators read the output, too."""
    values = {it for _, value in check.header for it in (value, value.rpartition(" ")[2])}
    values.add(check.body)
    public = f"{check.target} {check.tls_server_name} {check.match}"
    for value in sorted(values, key=len, reverse=True):
        if len(value) >= HIDDEN_LENGTH_MIN and value not in public:
            text = text.replace(value, "(hidden)")
    return text

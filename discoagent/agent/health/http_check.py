"""The `http` check: a GET request, and the status of its response.

2xx passes, 429 warns, everything else fails, also if the body never ends. With `match` the first
64 KiB of the body must contain that text. At most five redirects are followed. Each request uses a
new connection, because a service that accepts none is not healthy. There are no cookies and no
proxies.

Certificates are verified with those of the system, or of SSL_CERT_FILE. They are loaded in a thread
when the first URL needs them, because that would block the event loop for too long.

The client is our own because aiohttp would add 11 MiB to each agent.
"""

import asyncio
import os
import ssl
from collections.abc import Callable
from contextlib import closing, suppress
from errno import EACCES, ECONNREFUSED
from socket import AF_INET, AF_INET6, SOCK_NONBLOCK, SOCK_STREAM, socket
from urllib.parse import SplitResult, urlsplit

from discoagent.agent.health.http_request import PORTS, Request
from discoagent.agent.health.http_response import Body, Head, read_head
from discoagent.agent.health.state import OUTPUT_BYTES, CheckOutcome, error_text
from discoagent.agent.health.targets import Barred
from discoagent.agent.health.tcp_check import addresses_of, is_to_itself
from discoagent.agent.host.threads import Workers
from discoagent.endpoints import is_literal
from discoagent.model.check import CRITICAL, PASSING, WARNING, Check

REDIRECTS_MAX = 5
BODY_BYTES_MAX = 64 * 1024
TOO_MANY_REQUESTS = 429
REDIRECTS = (301, 302, 303, 307, 308)
OUTPUT_SECONDS = 0.25  # the wait for a body that only the output needs
GOODBYE_SECONDS = 1.0  # for the end of a TLS connection
HIDDEN_LENGTH_MIN = 6  # shorter values of headers occur in an output by chance

Done = Callable[[CheckOutcome], None]
Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class HttpChecks:
    """Runs `http` checks."""

    def __init__(self, loop: asyncio.AbstractEventLoop, workers: Workers) -> None:
        """`workers` load the certificates."""
        self._loop = loop
        self._workers = workers
        self._contexts: dict[object, asyncio.Future[ssl.SSLContext]] = {}  # by their loader
        self._asking: set[asyncio.Task[None]] = set()

    def ask(
        self, check: Check, url: str, barred: Barred, workers: Workers, done: Done
    ) -> Callable[[], object]:
        """GET a URL; `done` is called once, unless the returned function is called first.

        `workers` resolve host names.
        """
        task = self._loop.create_task(self._ask(check, url, barred, workers, done))
        self._asking.add(task)
        task.add_done_callback(self._asking.discard)
        return task.cancel

    async def _ask(
        self, check: Check, url: str, barred: Barred, workers: Workers, done: Done
    ) -> None:
        seconds = check.timeout_ms / 1000
        try:
            if url.startswith("https:"):
                await self._context(check)  # the import does not count
            outcome = await self._get(check, url, barred, workers, self._loop.time() + seconds)
        except TimeoutError:
            outcome = CheckOutcome.failed(f"no answer within {seconds:g} s")
        except OSError as error:
            outcome = CheckOutcome.of_error(error)
        except Exception as error:  # noqa: BLE001 - no response may end the agent
            outcome = CheckOutcome(CRITICAL, error_text(error), "no valid response")
        state, output, reason = outcome
        done(CheckOutcome(state, _without_headers(output, check), _without_headers(reason, check)))

    async def _get(
        self, check: Check, url: str, barred: Barred, workers: Workers, deadline: float
    ) -> CheckOutcome:
        """Run the check once. Raises an exception if there is no valid response."""
        request = Request(urlsplit(url), check.header)
        own_host = request.at.hostname
        for _ in range(REDIRECTS_MAX + 1):
            at = request.at
            # Another host is verified by its own name.
            asked = check if at.hostname == own_host else check._replace(tls_server_name=None)
            async with asyncio.timeout_at(deadline):
                reader, writer = await self._connect(asked, at, barred, workers)
            with closing(writer):
                writer.write(request.encode())
                async with asyncio.timeout_at(deadline):
                    head = await read_head(reader)
                where = head.headers.get("location")
                if head.status not in REDIRECTS or where is None:
                    return await self._judge(reader, head, check.match, deadline)
            request = request.redirected(where)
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
        self, check: Check, at: SplitResult, barred: Barred, workers: Workers
    ) -> Streams:
        """Connect to the first address of the host that accepts."""
        host, port = at.hostname or "", at.port or PORTS[at.scheme]
        found = [host] if is_literal(host) else await workers.do(lambda: addresses_of(host, port))
        context = await self._context(check) if at.scheme == "https" else None
        problem = OSError(f"{host} has no address")
        for address in found:
            if why := barred(address):
                problem = OSError(EACCES, why)
                continue
            connection = socket(
                AF_INET6 if ":" in address else AF_INET, SOCK_STREAM | SOCK_NONBLOCK
            )
            try:
                await self._reach(connection, (address, port))
                return await _open(connection, context, check.tls_server_name or host)
            except OSError as error:
                problem = error
        raise problem

    async def _reach(self, connection: socket, where: tuple[str, int]) -> None:
        """Connect a socket, or close it."""
        try:
            await self._loop.sock_connect(connection, where)
            if is_to_itself(connection):
                raise OSError(ECONNREFUSED, os.strerror(ECONNREFUSED))  # noqa: TRY301
        except BaseException:
            connection.close()
            raise

    async def _context(self, check: Check) -> ssl.SSLContext:
        """Return the TLS settings for a check. They are loaded once, unless that fails."""
        load = _load_unverified if check.tls_skip_verify else _load
        if load not in self._contexts:
            self._contexts[load] = self._workers.do(load)
        try:
            return await asyncio.shield(self._contexts[load])
        except Exception:
            self._contexts.pop(load, None)
            raise


async def _open(connection: socket, context: ssl.SSLContext | None, name: str) -> Streams:
    """Hand a socket to the event loop, with TLS if there is a context."""
    try:
        if context is None:
            return await asyncio.open_connection(sock=connection)
        return await asyncio.open_connection(
            sock=connection,
            ssl=context,
            server_hostname=name.removesuffix("."),
            ssl_shutdown_timeout=GOODBYE_SECONDS,
        )
    except Exception:  # not if cancelled: then the loop still uses the socket to end TLS
        connection.close()
        raise


def _load() -> ssl.SSLContext:
    context = ssl.create_default_context()
    # The same rules on every Python. 3.13 sets both flags; the strict one refuses many private CAs.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    return context


def _load_unverified() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def _without_headers(text: str, check: Check) -> str:
    """Hide the values of headers that a server has repeated: operators read the output, too."""
    values = {it for _, value in check.header for it in (value, value.rpartition(" ")[2])}
    public = f"{check.target} {check.tls_server_name} {check.match}"
    for value in sorted(values, key=len, reverse=True):
        if len(value) >= HIDDEN_LENGTH_MIN and value not in public:
            text = text.replace(value, "(hidden)")
    return text

"""The `http` check: a GET request, and the status of its response.

2xx passes, 429 warns, everything else fails. With `match` the first 64 KiB of the response must
contain that text. At most five redirects are followed. Each request uses a new connection, because
a service that accepts none is not healthy. There are no cookies and no proxies.

Certificates are verified with those of the system, or of SSL_CERT_FILE. OpenSSL is imported in a
thread when the first URL needs it, because the import would block the event loop for too long.
"""

import asyncio
import os
import re
from collections.abc import Callable
from errno import EACCES, ECONNREFUSED
from socket import AF_INET, AF_INET6, SOCK_NONBLOCK, SOCK_STREAM, socket
from typing import TYPE_CHECKING, NamedTuple
from urllib.parse import SplitResult, quote, urljoin, urlsplit

from discoagent import tls
from discoagent.agent.health.state import OUTPUT_BYTES, CheckOutcome, error_text
from discoagent.agent.health.tcp_check import addresses_of, is_to_itself
from discoagent.agent.host.access import Barred
from discoagent.agent.host.threads import Workers
from discoagent.endpoints import is_literal
from discoagent.errors import shorten
from discoagent.model.check import CRITICAL, PASSING, USER_AGENT, WARNING, Check

if TYPE_CHECKING:
    import ssl

REDIRECTS_MAX = 5
HEAD_BYTES_MAX = 64 * 1024
BODY_BYTES_MAX = 64 * 1024
TOO_MANY_REQUESTS = 429
WITHOUT_BODY = (204, 304)
REDIRECTS = (301, 302, 303, 307, 308)
PORTS = {"http": 80, "https": 443}
GOODBYE_SECONDS = 1.0  # for the end of a TLS connection
REQUEST = (
    "GET {target} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: {user_agent}\r\nAccept: */*\r\n"
    "Accept-Encoding: identity\r\nConnection: close\r\n\r\n"
)

_status_line = re.compile(r"HTTP/1\.\d ([1-5]\d\d)(?: (.*))?").fullmatch

Done = Callable[[CheckOutcome], None]


class Response(NamedTuple):
    """A response; `body` has only as many of its first bytes as were wanted."""

    status: int
    reason: str
    headers: dict[str, str]
    body: bytes


class HttpChecks:
    """Runs `http` checks."""

    def __init__(self, loop: asyncio.AbstractEventLoop, workers: Workers) -> None:
        """`workers` import OpenSSL."""
        self._loop = loop
        self._workers = workers
        self._trusted: asyncio.Future[ssl.SSLContext] | None = None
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
                await self._trust()  # the import does not count
            async with asyncio.timeout(seconds):
                outcome = await self._get(url, check.match, barred, workers)
        except TimeoutError:
            outcome = CheckOutcome.failed(f"no answer within {seconds:g} s")
        except OSError as error:
            outcome = CheckOutcome.of_error(error)
        except Exception as error:  # noqa: BLE001 - no response may end the agent
            outcome = CheckOutcome(CRITICAL, error_text(error), "no valid response")
        done(outcome)

    async def _get(
        self, url: str, match: str | None, barred: Barred, workers: Workers
    ) -> CheckOutcome:
        """Run the check once. Raises an exception if there is no valid response."""
        wanted = OUTPUT_BYTES if match is None else BODY_BYTES_MAX
        for _ in range(REDIRECTS_MAX + 1):
            at = urlsplit(url)
            if at.scheme not in PORTS or not at.hostname:
                raise ValueError(f"redirected to {url}, which is not a URL of http or https")
            reader, writer = await self._connect(at, barred, workers)
            try:
                writer.write(_request(at))
                response = await _read(reader, wanted)
            finally:
                writer.close()
            where = response.headers.get("location")
            if response.status not in REDIRECTS or where is None:
                return _judged(response, match)
            url = urljoin(url, where)
        return CheckOutcome.failed(f"more than {REDIRECTS_MAX} redirects")

    async def _connect(
        self, at: SplitResult, barred: Barred, workers: Workers
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Connect to the first address of the host that accepts."""
        host, port = at.hostname or "", at.port or PORTS[at.scheme]
        found = [host] if is_literal(host) else await workers.do(lambda: addresses_of(host, port))
        problem = OSError(f"{host} has no address")
        for address in found:
            if why := barred(address):
                problem = OSError(EACCES, why)
                continue
            connection = socket(
                AF_INET6 if ":" in address else AF_INET, SOCK_STREAM | SOCK_NONBLOCK
            )
            try:
                await self._loop.sock_connect(connection, (address, port))
                if is_to_itself(connection):
                    raise OSError(ECONNREFUSED, os.strerror(ECONNREFUSED))  # noqa: TRY301
                return await self._open(connection, host if at.scheme == "https" else None)
            except OSError as error:
                connection.close()
                problem = error
            except BaseException:
                connection.close()
                raise
        raise problem

    async def _open(
        self, connection: socket, tls_host: str | None
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        if tls_host is None:
            return await asyncio.open_connection(sock=connection)
        return await asyncio.open_connection(
            sock=connection,
            ssl=await self._trust(),
            server_hostname=tls_host,
            ssl_shutdown_timeout=GOODBYE_SECONDS,
        )

    async def _trust(self) -> "ssl.SSLContext":
        """Return the trusted certificates. They are loaded once, unless that fails."""
        if self._trusted is None:
            self._trusted = self._workers.do(_load)
        try:
            return await asyncio.shield(self._trusted)
        except Exception:
            self._trusted = None
            raise


def _load() -> "ssl.SSLContext":
    tls.enable()
    import ssl

    return ssl.create_default_context()


def _request(at: SplitResult) -> bytes:
    target = quote(f"{at.path or '/'}?{at.query}".removesuffix("?"), safe="%/?:@!$&'()*+,;=~[]")
    host = at.netloc.rpartition("@")[2]
    host = host if host.isascii() else host.encode("idna").decode()
    return REQUEST.format(target=target, host=host, user_agent=USER_AGENT).encode()


async def _read(reader: asyncio.StreamReader, wanted: int) -> Response:
    """Read a response, with the first `wanted` bytes of its body. Raises ValueError if invalid."""
    status, words = 100, ""
    headers: dict[str, str] = {}
    try:
        while status < 200:  # provisional responses
            status, words = _status(await _line(reader))
            headers = await _headers(reader)
        body = b"" if status in WITHOUT_BODY else await _body(reader, headers, wanted)
    except asyncio.IncompleteReadError as error:
        raise ValueError("the connection was closed before the end of the response") from error
    return Response(status, words, headers, body)


async def _line(reader: asyncio.StreamReader) -> str:
    """Return the next line, without its end. Raises IncompleteReadError if there is none."""
    try:
        line = await reader.readline()
    except ValueError:
        raise ValueError("the response has a line of more than 64 KiB") from None
    if not line:
        raise asyncio.IncompleteReadError(b"", 1)
    return line.decode("latin-1").rstrip("\r\n")


def _status(line: str) -> tuple[int, str]:
    found = _status_line(line)
    if found is None:
        raise ValueError(f"the response is not HTTP: it begins with {shorten(line)}")
    return int(found[1]), found[2] or ""


async def _headers(reader: asyncio.StreamReader) -> dict[str, str]:
    headers: dict[str, str] = {}
    size = 0
    while line := await _line(reader):
        size += len(line)
        if size > HEAD_BYTES_MAX:
            raise ValueError(f"the response has more than {HEAD_BYTES_MAX // 1024} KiB of headers")
        name, _, value = line.partition(":")
        headers[name.lower()] = value.strip()
    return headers


async def _body(reader: asyncio.StreamReader, headers: dict[str, str], wanted: int) -> bytes:
    """Return the first bytes of a body, and ignore the rest."""
    if headers.get("transfer-encoding", "").lower().endswith("chunked"):
        return await _chunks(reader, wanted)
    if "content-length" in headers:
        return await reader.readexactly(min(_length(headers["content-length"], 10), wanted))
    body = b""
    while len(body) < wanted and (part := await reader.read(wanted - len(body))):
        body += part
    return body


async def _chunks(reader: asyncio.StreamReader, wanted: int) -> bytes:
    body = b""
    while len(body) < wanted:
        size = _length((await _line(reader)).partition(";")[0], 16)
        if size == 0:
            break
        body += await reader.readexactly(min(size, wanted - len(body)))
        if len(body) < wanted:
            await _line(reader)  # the end of the chunk
    return body


def _length(text: str, base: int) -> int:
    try:
        return int(text, base)
    except ValueError:
        raise ValueError(f"the response has an invalid length: {shorten(text)}") from None


def _judged(response: Response, match: str | None) -> CheckOutcome:
    said = f"{response.status} {response.reason}".rstrip()
    brief = f"status {response.status}"
    state = PASSING if 200 <= response.status < 300 else CRITICAL
    if response.status == TOO_MANY_REQUESTS:
        state = WARNING
    elif state == PASSING and match is not None and match.encode() not in response.body:
        state, said = CRITICAL, f"{said}, but the body lacks {match!r}"
        brief += f", but the body lacks {match!r}"
    body = response.body[:OUTPUT_BYTES].decode(errors="replace")
    return CheckOutcome(state, f"{said}\n{body}".rstrip(), brief)

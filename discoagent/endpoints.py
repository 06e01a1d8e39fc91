"""Endpoints, `host:port` with IPv6 in brackets: parsing and DNS lookups.

An endpoint stands for two ports: that of the ROUTER, which is written, and the next one for the
PUB.
"""

import contextlib
import ipaddress
import queue
import socket
import threading
import time
from collections.abc import Collection
from typing import TYPE_CHECKING, NamedTuple

from discoagent.core.limits import ENDPOINT_BYTES_MAX
from discoagent.core.names import is_dns_name, is_interface
from discoagent.errors import shorten

if TYPE_CHECKING:
    import asyncio

IpAddress = ipaddress.IPv4Address | ipaddress.IPv6Address

PORT_MAX = 65_534  # the PUB listens on the port after it
LOOKUP_TIMEOUT = 5.0  # seconds for one DNS lookup


class Endpoint(NamedTuple):
    """A host (a name, or an IP address without brackets) and the port of its ROUTER."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def parse(
    text: str, *, field: str = "endpoint", any_port: bool = False, port_max: int = PORT_MAX
) -> Endpoint:
    """Parse `host:port`; `any_port` permits port 0, `port_max` 65535 if no PUB socket follows.

    Raises ValueError with a sentence that names `field` and the problem.
    """
    named = f"{field} {shorten(text)}"
    if len(text.encode(errors="replace")) > ENDPOINT_BYTES_MAX:
        raise ValueError(f"{named} is longer than {ENDPOINT_BYTES_MAX} bytes")
    if "://" in text:
        scheme = shorten(text.partition("://")[0] + "://")
        raise ValueError(f"{named} has the scheme {scheme}: it must be only HOST:PORT")
    if "," in text:
        raise ValueError(f"{named} has a comma: it must be one HOST:PORT; give several one by one")
    host, colon, port = text.rpartition(":")
    if not colon or text.endswith("]"):
        raise ValueError(f"{named} has no port: it must be HOST:PORT")
    if not host:
        raise ValueError(f"{named} has no host: it must be HOST:PORT")
    if ":" in host and (bracketed := _in_brackets(host, port)):
        raise ValueError(f"{named}: an IPv6 address must be in brackets, {bracketed}")
    return Endpoint(
        _parse_host(host, named), _parse_port(port, named, any_port=any_port, port_max=port_max)
    )


def host_of(endpoint: str) -> str:
    """Return the host of a valid `host:port`, such as a member's address, without brackets."""
    return endpoint.rpartition(":")[0].strip("[]")


def _in_brackets(host: str, port: str) -> str:
    """Return the endpoints that a bare IPv6 address may mean: its last group may be a port."""
    forms = {f"{host}:{port}": "PORT", host: port if port.isdecimal() else "PORT"}
    return " or ".join(f"[{each}]:{end}" for each, end in forms.items() if _is_ipv6(each))


def _is_ipv6(host: str) -> bool:
    zone = host.partition("%")[2]
    return ":" in host and (not zone or bool(is_interface(zone))) and _literal(host) is not None


def _parse_port(port: str, named: str, *, any_port: bool, port_max: int) -> int:
    if not (port.isascii() and port.isdigit() and len(port) <= 5):
        raise ValueError(f"{named}: port {shorten(port)} is not a number from 1 to {port_max}")
    number = int(port)
    if number == PORT_MAX + 1 > port_max:
        raise ValueError(
            f"{named}: port 65535 cannot be used, because the next port is needed as well"
        )
    if number > port_max or (number == 0 and not any_port):
        raise ValueError(f"{named}: port {port} is not within 1 to {port_max}")
    return number


def _parse_host(host: str, named: str) -> str:
    if host.startswith("[") and host.endswith("]"):
        if not _is_ipv6(host[1:-1]):
            raise ValueError(f"{named}: {shorten(host[1:-1])} is not an IPv6 address")
        return host[1:-1]
    if host == "*":
        raise ValueError(f"{named}: '*' is not a host; use 0.0.0.0 or [::] for all addresses")
    if not is_dns_name(host):
        raise ValueError(f"{named}: {shorten(host)} is neither a host name nor an IP address")
    if host.removesuffix(".").rpartition(".")[2].isdigit() and _literal(host) is None:
        raise ValueError(f"{named}: {shorten(host)} is not an IPv4 address")
    return host


def _literal(host: str) -> IpAddress | None:
    try:
        return ipaddress.ip_address(host)
    except ValueError:
        return None


def parse_ip(host: str | bytes) -> IpAddress:
    """Parse an IP address, as text or packed; an IPv4-mapped IPv6 address becomes an IPv4 address.

    The zone of a link-local address is dropped. Raises ValueError.
    """
    address = ipaddress.ip_address(host.partition("%")[0] if isinstance(host, str) else host)
    mapped = address.ipv4_mapped if isinstance(address, ipaddress.IPv6Address) else None
    return mapped or address


def is_literal(host: str) -> bool:
    """Return whether this is an IP address, not a name."""
    return _literal(host) is not None


def is_localhost_name(name: str) -> bool:
    """Return whether this is what a host without a name of its own calls itself."""
    return name.lower().partition(".")[0] in ("localhost", "localhost4", "localhost6")


def is_loopback(host: str) -> bool:
    """Return whether this is a loopback address, or `localhost` or a name below it."""
    address = _literal(host)
    if address is None:
        name = host.removesuffix(".").lower()
        return name == "localhost" or name.endswith(".localhost")
    return parse_ip(host).is_loopback


def is_link_local(host: str) -> bool:
    """Return whether this is an address that is valid only on one link, such as 169.254.0.1."""
    address = _literal(host)
    return address is not None and address.is_link_local


def is_wildcard(host: str) -> bool:
    """Return whether a socket bound to this host listens on all addresses."""
    address = _literal(host)
    return address is not None and address.is_unspecified


def addresses(endpoint: Endpoint) -> list[Endpoint]:
    """Look up all addresses of the host, blocking; without duplicates, in the resolver's order.

    Raises OSError with a sentence that names the host.
    """
    if is_literal(endpoint.host):
        return [endpoint]
    try:
        found = socket.getaddrinfo(endpoint.host, endpoint.port, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError) as error:
        reason = error.strerror if isinstance(error, OSError) else error
        raise OSError(f"cannot look up {endpoint.host!r}: {reason}") from error
    return list(dict.fromkeys(Endpoint(_scoped(info[4]), endpoint.port) for info in found))


def _scoped(address: tuple[str | int, ...] | tuple[int, bytes]) -> str:
    """Return the host of a socket address, with the zone that a link-local IPv6 address needs."""
    host = str(address[0])
    scope = address[3] if len(address) == 4 else 0
    return f"{host}%{scope}" if scope and "%" not in host else host


def looked_up(wanted: Collection[Endpoint], seconds: float) -> dict[Endpoint, list[Endpoint]]:
    """Look up all these hosts in parallel, blocking for at most `seconds`.

    Hosts that were not found are missing in the result. A resolver that does not answer blocks only
    its own thread.
    """
    found = {each: [each] for each in wanted if is_literal(each.host)}
    asked = set(wanted) - found.keys()
    answers: queue.SimpleQueue[tuple[Endpoint, list[Endpoint]]] = queue.SimpleQueue()

    def look_up(endpoint: Endpoint) -> None:
        try:
            at = addresses(endpoint)
        except OSError:
            at = []
        answers.put((endpoint, at))

    for endpoint in asked:
        try:
            threading.Thread(target=look_up, args=(endpoint,), daemon=True).start()
        except RuntimeError:  # the limit of tasks is reached
            answers.put((endpoint, []))
    end = time.monotonic() + seconds
    with contextlib.suppress(queue.Empty):
        for _ in asked:
            endpoint, at = answers.get(timeout=max(end - time.monotonic(), 0))
            found[endpoint] = at
    return {endpoint: at for endpoint, at in found.items() if at}


async def resolve(endpoint: Endpoint) -> list[Endpoint]:
    """Look up all addresses of the host without blocking the event loop.

    Raises OSError with a sentence that names the host, also after LOOKUP_TIMEOUT.
    """
    if is_literal(endpoint.host):
        return [endpoint]
    import asyncio  # here, because parsing endpoints does not need it

    loop = asyncio.get_running_loop()
    answer: asyncio.Future[list[Endpoint] | OSError] = loop.create_future()
    # A daemon thread, not the loop's executor: the executor is joined at exit, and would delay it
    # until the resolver answers.
    thread = threading.Thread(
        target=_look_up, args=(endpoint, loop, answer), name=f"look up {endpoint.host}", daemon=True
    )
    try:
        thread.start()
    except RuntimeError as error:  # the limit of tasks is reached
        raise OSError(f"cannot look up {endpoint.host!r}: {error}") from None
    try:
        async with asyncio.timeout(LOOKUP_TIMEOUT):  # `wait_for` of 3.11 may swallow a cancellation
            found = await answer
    except TimeoutError:
        found = OSError(f"cannot look up {endpoint.host!r}: no answer in {LOOKUP_TIMEOUT:g} s")
    if isinstance(found, OSError):
        raise found
    return found


def _look_up(
    endpoint: Endpoint,
    loop: "asyncio.AbstractEventLoop",
    answer: "asyncio.Future[list[Endpoint] | OSError]",
) -> None:
    """Run `addresses` in this thread, and pass the result to the event loop."""
    found: list[Endpoint] | OSError
    try:
        found = addresses(endpoint)
    except OSError as error:
        found = error
    with contextlib.suppress(RuntimeError):  # the loop was closed meanwhile
        loop.call_soon_threadsafe(_settle, answer, found)


def _settle(
    answer: "asyncio.Future[list[Endpoint] | OSError]", found: list[Endpoint] | OSError
) -> None:
    if not answer.done():
        answer.set_result(found)


def preferred(found: Collection[Endpoint]) -> Endpoint:
    """Return the address of a name on which to listen: its first IPv4 address, else its first."""
    return min(found, key=lambda it: ":" in it.host)

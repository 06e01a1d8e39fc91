"""This host's addresses and routes: the address to advertise, and waiting until there is one."""

import asyncio
import contextlib
import errno
import ipaddress
import socket
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Sequence
from pathlib import Path
from typing import TypeVar

from discoagent.endpoints import (
    Endpoint,
    is_literal,
    is_loopback,
    is_wildcard,
    preferred,
    resolve,
)
from discoagent.system.systemd import Manager, host_boots
from discoagent.system.troubles import UNTIL_ENDED, Troubles

T = TypeVar("T")

RETRY = 0.5  # seconds between two looks for a missing address
BOOT_SECONDS = 30.0  # for which a missing address may hold up the boot

# Addresses for documentation (RFC 5737, 3849). Nothing is sent: only the route is looked up.
_ELSEWHERE = (
    (socket.AF_INET, ("198.51.100.1", 9)),
    (socket.AF_INET6, ("2001:db8::1", 9)),
)


class NoAddressError(Exception):
    """An address or a route is missing. It may still come, by DHCP, a VPN or DNS."""


async def wait_for(
    look: Callable[[], Awaitable[T]], manager: Manager, stopped: Callable[[], bool]
) -> T | None:
    """Repeat `look` while it raises NoAddressError; return its result, or None once `stopped`.

    A mistyped address cannot be told from a late one, so the log repeats what is missing, and the
    service manager shows it.
    """
    missing = Troubles(None, lasts=UNTIL_ENDED)  # nothing answers `doctor` yet
    status = "waiting for the network"
    booting = asyncio.create_task(_let_the_boot_go_on(manager, lambda: status))
    try:
        while True:
            try:
                return await look()
            except NoAddressError as error:
                status = f"waiting for the network: {error}"
            missing.report(status, status)
            manager.waiting(status)
            await asyncio.sleep(RETRY)
            if stopped():
                return None
    finally:
        booting.cancel()


async def _let_the_boot_go_on(manager: Manager, status: Callable[[], str]) -> None:
    """End the unit's start after a while if the boot waits for it, and feed the watchdog from then.

    A start at any other time is left to fail, because whoever asked for it must learn that.
    """
    await asyncio.sleep(BOOT_SECONDS)
    if manager.listens and await asyncio.to_thread(host_boots):
        manager.ready(status())
        while True:
            manager.tick(status)
            await asyncio.sleep(manager.interval)


async def listenable(wanted: Endpoint, field: str) -> Endpoint:
    """Return the address on which to listen. Raises NoAddressError, which names `field`."""
    try:
        found = preferred(await resolve(wanted))
    except OSError as error:
        raise NoAddressError(f"{field} {wanted}: {error}") from None
    if lacks(found.host):
        raise NoAddressError(f"{field} {wanted}: this host does not have the address {found.host}")
    return found


def lacks(host: str) -> bool:
    """Return whether no interface of this host has that address; False for a host name."""
    if not is_literal(host):
        return False
    family, address = _target(Endpoint(host, 0))
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.bind(address)
    except OSError as error:
        return error.errno == errno.EADDRNOTAVAIL
    return False


async def advertised(
    bind: Endpoint, seeds: Sequence[Endpoint], peers: Iterable[Endpoint] = ()
) -> Endpoint:
    """Return the address at which peers reach a ROUTER bound to `bind` (with its real port).

    This is the bound address itself. For 0.0.0.0 and [::] it is the source address of the route to
    the first seed on another host, else to most `peers` on other hosts, else to a seed on this
    host, else of the default route; never loopback unless all seeds are. Raises NoAddressError if
    there are seeds, and no such route.
    """
    if not is_wildcard(bind.host):
        return bind
    only_ipv4 = ":" not in bind.host

    def sources(targets: Iterable[Endpoint], *, elsewhere: bool) -> list[str]:
        routes = ((it.host, _route(*_target(it), only_ipv4=only_ipv4)) for it in targets)
        return [
            source
            for host, source in routes
            if source is not None and elsewhere != (source == host or is_loopback(source))
        ]

    found = await asyncio.gather(*map(_addresses_or_none, seeds))
    reached = [address for of_one in found for address in of_one]
    distant = [address for address in reached if not is_loopback(address.host)]
    # The names of peers are not looked up: a cluster may have a thousand.
    to_peers = Counter(sources((it for it in sorted(peers) if is_literal(it.host)), elsewhere=True))
    choices = (
        *sources(distant, elsewhere=True),
        *(source for source, _ in to_peers.most_common(1)),
        *sources(distant or reached, elsewhere=False),
        usual_source(only_ipv4=only_ipv4),
    )
    if choices[0] is not None:
        return Endpoint(choices[0], bind.port)
    if not seeds:
        return Endpoint("127.0.0.1" if only_ipv4 else "::1", bind.port)
    missing = "has a route" if reached else "can be looked up"
    advice = "if that is as intended, set `advertise`"
    if only_ipv4 and distant and all(":" in it.host for it in distant):
        advice = f"for IPv6 set `bind` to [::]:{bind.port}"
    raise NoAddressError(
        f"bind {bind}: no seed ({', '.join(map(str, seeds))}) {missing}, so the address to "
        f"advertise is unknown; {advice}"
    )


def usual_source(*, only_ipv4: bool = False) -> str | None:
    """Return this host's address on the default route; None if there is no such route."""
    sources = (_route(family, target, only_ipv4=only_ipv4) for family, target in _ELSEWHERE)
    return next((source for source in sources if source is not None), None)


def is_ipv6_only() -> bool:
    """Return whether only IPv6 has a default route or, without any, a network."""
    if (source := usual_source()) is not None:
        return ":" in source
    try:
        ipv4_routes = Path("/proc/net/route").read_bytes().splitlines()[1:]
        ipv6_addresses = Path("/proc/net/if_inet6").read_bytes().splitlines()
    except OSError:
        return False
    return not ipv4_routes and any(it.split()[3] == b"00" for it in ipv6_addresses)  # global scope


async def _addresses_or_none(seed: Endpoint) -> list[Endpoint]:
    try:
        return await resolve(seed)
    except OSError:
        return []  # the route to the next seed will do


def _target(address: Endpoint) -> tuple[int, tuple[str | int, ...]]:
    """Return the address family and socket address for looking up the route."""
    host, _, zone = address.host.partition("%")
    if ":" not in host:
        return socket.AF_INET, (host, address.port)
    if not zone or zone.isdigit():
        return socket.AF_INET6, (host, address.port, 0, int(zone or 0))
    with contextlib.suppress(OSError):
        return socket.AF_INET6, (host, address.port, 0, socket.if_nametoindex(zone))
    return socket.AF_INET6, (host, address.port)


def _route(family: int, target: tuple[str | int, ...], *, only_ipv4: bool) -> str | None:
    """Return the source address of the route to `target`, if peers can use it."""
    if only_ipv4 and family == socket.AF_INET6:
        return None
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect(target)
            source = str(probe.getsockname()[0])
    except OSError:
        return None
    # A link-local address is only valid together with an interface of the peer's host.
    address = ipaddress.ip_address(source.partition("%")[0])
    return None if address.is_link_local or address.is_unspecified else source

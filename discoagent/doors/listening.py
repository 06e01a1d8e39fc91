"""The listening sockets of the doors that have no token, and the clients that may use them."""

import asyncio
import ipaddress
import socket
from collections.abc import Callable
from functools import lru_cache
from typing import Any

from discoagent import endpoints


def may_ask(allow: tuple[str, ...]) -> Callable[[str], bool]:
    """Return a predicate for the addresses of clients: loopback and these networks may ask."""
    networks = [ipaddress.ip_network(it) for it in allow]

    @lru_cache(maxsize=4_096)
    def allowed(host: str) -> bool:
        address = endpoints.parse_ip(host)
        return address.is_loopback or any(address in it for it in networks)

    return allowed


async def socket_address(listen: str) -> tuple[int, tuple[Any, ...]]:
    """Return the family and the address to bind for a `listen` setting."""
    host, port = endpoints.parse(listen, any_port=True, port_max=65_535)
    found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_DGRAM)
    # `localhost` often has both kinds of addresses, and clients are given that of IPv4.
    family, _, _, _, address = min(found, key=lambda it: it[0] != socket.AF_INET)
    return family, address

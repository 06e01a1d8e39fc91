"""The IP addresses behind instances whose address is a host name. Pure.

A name in the door's own domains is read from the zone, where it may lead to further names. Any
other name is for the host's resolver, of which this module sees only the cached results.
"""

from collections import deque
from collections.abc import Callable, Iterable
from typing import NamedTuple

from discoagent.doors.dns.hosts import FAILED, NAMES_MAX, Hosts, canonical

CHAIN_MAX = 8  # host names that lead to one another


class Resolved(NamedTuple):
    """What is known about a name from the host's resolver."""

    addresses: tuple[bytes, ...] = ()
    failed: bool = False
    """The resolver gave no answer, so the name may have addresses that are not known."""
    due: bool = False
    """The name must be looked up, again or for the first time."""


class Aliases:
    """Follows the host names of one answer, at most `NAMES_MAX` of them."""

    def __init__(
        self, own: Callable[[str], Hosts | None], resolved: Callable[[str], Resolved]
    ) -> None:
        """`own` returns the hosts behind a name, or None if it is outside the door's domains."""
        self._own = own
        self._resolved = resolved
        self._left = NAMES_MAX
        self.due: list[str] = []
        """The names that the host's resolver must be asked for."""
        self.failed = False
        """True if addresses may be missing: a lookup has failed, or a limit was reached."""

    def chain(self, hosts: Hosts) -> list[str] | None:
        """Return the targets of the CNAME records in order; None for a loop or too long a chain."""
        chain: list[str] = []
        at: Hosts | None = hosts
        while at is not None and at.alias is not None:
            if len(chain) == CHAIN_MAX:
                return None
            chain.append(at.alias)
            at = self._own(at.alias)
        return chain

    def addresses(self, names: Iterable[str]) -> list[bytes]:
        """Return the packed addresses that some names lead to, of both families."""
        found: list[bytes] = []
        seen: set[str] = set()
        waiting = deque((name, 1) for name in names)
        while waiting:
            name, depth = waiting.popleft()
            if canonical(name) in seen:
                continue
            if depth > CHAIN_MAX or not self._left:
                self.failed = True
                break
            seen.add(canonical(name))
            self._left -= 1
            hosts = self._own(name)
            if hosts is None:
                found += self._outside(name)
            else:
                self.failed |= hosts is FAILED
                found += (*hosts.ipv4, *hosts.ipv6)
                waiting.extend((it, depth + 1) for it in hosts.names)
        return list(dict.fromkeys(found))

    def _outside(self, name: str) -> tuple[bytes, ...]:
        resolved = self._resolved(name)
        self.failed |= resolved.failed
        if resolved.due:
            self.due.append(name)
        return resolved.addresses

"""The permissions of local users, according to `[policy]`.

    [policy]
    verify_ports = true
    operators = ["alice", "@admin"]
    register = { "web*" = ["www-data", "@deploy"], "db" = ["postgres"], "*" = ["*"] }
    check_networks = ["10.0.0.0/8"]

A user is a name or a uid, a group begins with `@`, and `*` means everyone. In `register` the first
pattern that matches the name of the service decides; without a match everyone may register it. Root
and the agent's own user may do everything. If permissions depend on names that are not known yet,
each method raises NamesUnknownError.

The network checks of users may connect to this host and to `check_networks`, but never to a
link-local address. The agent may reach more than its users: a firewall can distinguish users,
and a cloud provides credentials to its hosts at a link-local address. The rule applies to the
address of each connection, so host names and redirects cannot bypass it.

A host may look up the names of users and groups at a server (LDAP), which takes a while, or does
not answer. So the agent looks them up in threads, and a request that depends on them waits.
"""

import grp
import os
import pwd
import socket
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from errno import EMFILE, ENFILE
from fnmatch import fnmatchcase
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from struct import Struct
from typing import TYPE_CHECKING

from discoagent.agent.host.credentials import Asker
from discoagent.errors import AgentUnavailable, Refused
from discoagent.model.instance import unpack_owner

EVERYBODY = "*"
Grants = tuple[tuple[str, tuple[str, ...]], ...]
WHO_RULE = 'a list of users, of groups as "@staff", or "*"'
Barred = Callable[[str], str | None]
"""Returns why a check may not connect to an address; None if it may."""
NETWORKS_RULE = 'a list of networks such as "10.0.0.0/8"'

# <linux/netlink.h>, <linux/rtnetlink.h>
_HEADER = Struct("=IHHII")  # nlmsghdr: length, type, flags, number, port
_ROUTE = Struct("=8BI")  # rtmsg: family, bits of the destination, ..., type, flags
_ATTRIBUTE = Struct("=HH")  # rtattr: length, type
RTM_NEWROUTE, RTM_GETROUTE, NLM_F_REQUEST, RTA_DST, RTN_LOCAL = 24, 26, 1, 1, 2
ANSWER_BYTES = 4_096


if TYPE_CHECKING:  # the configuration imports this module before `tls.postpone`
    import asyncio

    from discoagent.agent.host.threads import Workers

KNOWN_SECONDS = 60.0  # after which the names of a user are looked up again
USERS_KEPT = 1_024
WAITING_MAX = 64  # requests of a user that wait for its names

Names = frozenset[str]
_Key = tuple[int, int]


class NamesUnknownError(Exception):
    """The names of a user are being looked up. Repeat the request when `known` is done."""

    def __init__(self, known: "asyncio.Future[Names]") -> None:
        super().__init__("the agent is still looking up the user's name and groups")
        self.known = known


class UserNames:
    """The names of the users that sent requests, with those of their groups."""

    def __init__(self, workers: "Workers", now: Callable[[], float] = time.monotonic) -> None:
        self._workers = workers
        self._now = now
        self._known: dict[_Key, tuple[float, Names]] = {}
        self._sought: dict[_Key, asyncio.Future[Names]] = {}
        self._waiting: dict[_Key, int] = {}

    def of(self, asker: Asker) -> Names:
        """Return the names and numbers of a client's user and groups; groups begin with `@`.

        Names that may be outdated are returned, and looked up again. Raises NamesUnknownError if
        there are none yet, and AgentUnavailable if too many requests wait for them.
        """
        key = (asker.uid, asker.gid)
        known = self._known.get(key)
        if known is None:
            waiting = self._waiting[key] = self._waiting.get(key, 0) + 1
            if waiting > WAITING_MAX:
                raise AgentUnavailable(
                    f"the groups of uid {asker.uid} are still being looked up", kind="limit"
                )
            raise NamesUnknownError(self._seek(key))
        if self._now() - known[0] > KNOWN_SECONDS:
            self._seek(key)
        return known[1]

    def _seek(self, key: _Key) -> "asyncio.Future[Names]":
        sought = self._sought.get(key)
        if sought is None:
            sought = self._sought[key] = self._workers.do(lambda: _looked_up(*key))
            sought.add_done_callback(lambda found: self._found(key, found))
        return sought

    def _found(self, key: _Key, found: "asyncio.Future[Names]") -> None:
        del self._sought[key]
        self._waiting.pop(key, None)
        if len(self._known) >= USERS_KEPT:
            self._known.clear()
        failed = found.cancelled() or found.exception() is not None
        self._known[key] = self._now(), _numbers(*key) if failed else found.result()


def _numbers(uid: int, gid: int) -> Names:
    return frozenset((str(uid), f"@{gid}"))


def _looked_up(uid: int, gid: int) -> Names:
    names, groups = {str(uid)}, {gid}
    try:
        user = pwd.getpwuid(uid)
    except KeyError:
        pass
    else:
        names.add(user.pw_name)
        groups.update(os.getgrouplist(user.pw_name, user.pw_gid))
    for group in groups:
        names.add(f"@{group}")
        try:
            names.add(f"@{grp.getgrgid(group).gr_name}")
        except KeyError:
            continue
    return frozenset(names)


@dataclass(frozen=True, slots=True)
class Policy:
    """The permissions on this node. `register` has the patterns in order, with their users."""

    register: Grants = ()
    operators: tuple[str, ...] = ()
    verify_ports: bool = False
    check_networks: tuple[str, ...] = ()

    def grant(self, service: str) -> tuple[str, tuple[str, ...]] | None:
        """Return the pattern for a service and its users; None if everyone may register it."""
        return next((it for it in self.register if fnmatchcase(service, it[0])), None)


def who(value: object) -> tuple[str, ...]:
    """Parse a list of users and groups. Raises ValueError."""
    if not isinstance(value, list | tuple):
        raise ValueError(f"must be {WHO_RULE}, not {value!r}")  # noqa: TRY004 - as for all settings
    read = tuple(str(each) if type(each) is int else each for each in value)
    if not all(isinstance(each, str) and each.removeprefix("@") for each in read):
        raise ValueError(f"must be {WHO_RULE}, not {value!r}")
    return tuple(map(str, read))


def grants(value: object) -> Grants:
    """Parse the table of patterns. Raises ValueError."""
    if not isinstance(value, Mapping):
        raise ValueError(f'must be a table such as {{ "web*" = ["www-data"] }}, not {value!r}')  # noqa: TRY004
    read = []
    for glob, names in value.items():
        if not glob:
            raise ValueError("must not have an empty name")
        try:
            read.append((str(glob), who(names)))
        except ValueError as error:
            raise ValueError(f"of {glob!r} {error}") from None
    return tuple(read)


class Privileges:
    """Decides which users may register a service or operate the node. `policy` may be replaced."""

    def __init__(self, uid: int, policy: Policy, names: UserNames) -> None:
        """`uid` is the agent's own user, which may do everything, like root."""
        self.policy = policy
        self._uid = uid
        self._names = names

    def check_operator(self, asker: Asker, operation: str) -> None:
        """Raise Refused unless the client may operate this node."""
        operators = self.policy.operators
        if not self._may(asker, operators):
            named = f", and for {', '.join(operators)}" if operators else ""
            raise Refused(
                f"{operation} is for root and the agent's own user (uid {self._uid}){named}, "
                f"not for uid {asker.uid}",
                kind="permission",
            )

    def check_register(self, asker: Asker, service: str) -> None:
        """Raise Refused unless the client may register a service with this name."""
        grant = self.policy.grant(service)
        if grant is not None and not self._may(asker, grant[1]):
            glob, names = grant
            whose = f"is for {', '.join(names)}" if names else "is for root only"
            raise Refused(
                f"service: {service} may not be registered by uid {asker.uid}: by this node's "
                f"policy {glob!r} {whose}",
                kind="policy",
                field="service",
            )

    def sees_output(self, asker: Asker, owner: bytes) -> bool:
        """Return whether the client may see the output of this owner's checks (maybe secrets)."""
        return asker.uid == unpack_owner(owner).uid or self._may(asker, self.policy.operators)

    def barred(self, uid: int, address: str) -> str | None:
        """Return why a user's network checks may not connect to an address; None if they may."""
        if uid in (0, self._uid):
            return None
        return barred(address, self.policy.check_networks)

    def _may(self, asker: Asker, names: Sequence[str]) -> bool:
        if asker.uid in (0, self._uid) or EVERYBODY in names:
            return True
        return bool(names) and not self._names.of(asker).isdisjoint(names)


def barred(address: str, networks: Sequence[str]) -> str | None:
    """Return why a user's check may not connect to an address; `networks` are from the policy."""
    at = ip_address(address)
    if isinstance(at, IPv6Address):
        at = at.ipv4_mapped or at
    if at.is_link_local:
        return f"{address} is link-local: only root's checks may connect there"
    if at.is_loopback or at.is_unspecified or _is_own(at):
        return None
    if any(at in ip_network(network) for network in networks):
        return None
    return (
        f"{address} is not an address of this host: only root's checks may connect there, unless "
        "check_networks in the agent's [policy] includes it"
    )


def networks(value: object) -> tuple[str, ...]:
    """Parse a list of networks. Raises ValueError."""
    try:
        if isinstance(value, list | tuple) and all(isinstance(each, str) for each in value):
            return tuple(value) if all(map(ip_network, value)) else ()
    except ValueError:
        pass
    raise ValueError(f"must be {NETWORKS_RULE}, not {value!r}")


def _is_own(at: IPv4Address | IPv6Address) -> bool:
    """Ask the kernel whether an address belongs to this host: rtnetlink(7).

    Raises OSError if no file descriptor is left to ask with.
    """
    family = socket.AF_INET if at.version == 4 else socket.AF_INET6
    route = _ROUTE.pack(family, at.max_prefixlen, 0, 0, 0, 0, 0, 0, 0)
    route += _ATTRIBUTE.pack(_ATTRIBUTE.size + len(at.packed), RTA_DST) + at.packed
    header = _HEADER.pack(_HEADER.size + len(route), RTM_GETROUTE, NLM_F_REQUEST, 1, 0)
    try:
        with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE) as kernel:
            kernel.send(header + route)
            answer = kernel.recv(ANSWER_BYTES)
    except OSError as error:
        if error.errno in (EMFILE, ENFILE):
            raise
        return False  # a sandbox without AF_NETLINK
    kind, route_type = _HEADER.unpack_from(answer)[1], _ROUTE.unpack_from(answer, _HEADER.size)[7]
    return (kind, route_type) == (RTM_NEWROUTE, RTN_LOCAL)

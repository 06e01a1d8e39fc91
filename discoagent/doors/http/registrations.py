"""Registrations over HTTP: instances of this node that belong to the user that made the request.

The agent sees one user, that of this process. So the door separates the users: it stores the
requester in `meta.via` (`http/UID`, or `http/token` for requests from other hosts), and lets only
that user and root change or end the instance. The kernel reports the user.

A door that runs as root, or as the agent's own user, may do everything at the agent: no policy and
no owner would stop it. It therefore acts for these two users alone.
"""

import asyncio
import os
import socket
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from struct import Struct
from typing import Any
from weakref import WeakValueDictionary

from aiohttp import web

from discoagent.client import calls
from discoagent.client.calls import CheckReport
from discoagent.doors.follower import Follower
from discoagent.endpoints import parse_ip
from discoagent.errors import AgentUnavailable, NoInstance, Refused
from discoagent.model.check import CHECK_HEADER, USER_AGENT, Check
from discoagent.model.instance import Instance, Json

VIA = "via"  # the key of the meta with the requester
SHOWN_SECONDS = 0.25  # for a change to arrive from the agent
RESTART_MS_MAX = 5_000  # since the agent's last answer; then a change is refused
RETRY_SECONDS = 0.1
ROOT = "http/0"
TOKEN = "http/token"  # noqa: S105 - a name


class Registrar:
    """Registers, changes and deregisters instances of this node for the users of the door."""

    def __init__(self, follower: Follower, *, write: bool) -> None:
        self._follower = follower
        self._write = write
        self._turns = WeakValueDictionary[tuple[str, str], asyncio.Lock]()

    def requester(self, request: web.BaseRequest) -> str:
        """Return the user that makes a request, as `meta.via` has it.

        Raises Refused if this user may not write.
        """
        if not self._write:
            raise Refused(
                "discoagent-http is read-only: `write` is false in [http]", kind="read-only"
            )
        if _is_a_check(request):
            raise Refused("the request of a health check may not change anything", kind="owner")
        user = _user_of(request)
        if user is None:
            raise Refused("the kernel does not report which user sends this request", kind="owner")
        if user not in {TOKEN, ROOT, f"http/{os.geteuid()}"} and self._is_privileged():
            raise Refused(
                "discoagent-http runs as a privileged user, so it accepts changes only from that "
                "user and root; run it as a user of its own, as its systemd unit does",
                kind="owner",
            )
        return user

    def _is_privileged(self) -> bool:
        """Return whether this process is root or the agent's user."""
        if os.geteuid() == 0:
            return True
        with suppress(OSError):
            return os.stat(str(self._follower.status["socket"])).st_uid == os.geteuid()
        return True

    async def _check_owner(self, requester: str, service: str, instance_id: str) -> str:
        """Return the full name of an instance of this node that the requester may change.

        Raises NoInstance, or Refused if it belongs to another user.
        """
        name = f"{service}/{instance_id}@{self._follower.node}"
        owner = owner_of(await self._get(name))
        if requester not in {owner, ROOT}:
            raise Refused(
                f"{name} belongs to {owner}: only that user and root may change it", kind="owner"
            )
        return name

    def _turn(self, service: str, instance_id: str) -> asyncio.Lock:
        """Return the lock of an instance. A change holds it from the check of the owner on."""
        return self._turns.setdefault((service, instance_id), asyncio.Lock())

    async def _get(self, name: str) -> Instance:
        """Return an instance. If the agent restarts, this waits for it.

        Otherwise a client that starts or ends meanwhile would fail, or leave its instance behind.
        """
        while True:
            try:
                return await self._follower.disco.get(name)
            except AgentUnavailable:
                if self._follower.stale_ms > RESTART_MS_MAX:
                    raise
            await asyncio.sleep(RETRY_SECONDS)

    async def register(
        self,
        requester: str,
        service: str,
        instance_id: str,
        *,
        port: int | None = None,
        address: str | None = None,
        tags: Iterable[str] = (),
        meta: Mapping[str, str],
        ttl: str | float | None,
        checks: Iterable[Check] = (),
    ) -> Instance:
        """Register an instance, or replace it; without `ttl` until it is deregistered.

        Raises: what `AsyncDisco.register` raises; Refused if it belongs to another user.
        """
        checks = list(checks)
        if any(each.kind == "exec" for each in checks):
            raise Refused(
                "exec checks cannot be registered over HTTP: they would run as the user of "
                "discoagent-http; register with `discoctl`",
                kind="check",
            )
        async with self._turn(service, instance_id):
            with suppress(NoInstance):
                await self._check_owner(requester, service, instance_id)
            made = await self._follower.disco.register(
                service,
                id=instance_id,
                port=port,
                address=address,
                tags=tags,
                meta={**calls.text_map(meta, "meta"), VIA: requester},
                ttl=ttl,
                static=ttl is None,
                replace=True,  # a lease by a static instance, or the other way round
                check=checks,
                hold=False,
            )
            return await self._shown(made.instance)

    async def renew(self, requester: str, service: str, instance_id: str) -> Instance:
        """Renew the lease of an instance."""
        async with self._turn(service, instance_id):
            name = await self._check_owner(requester, service, instance_id)
            return await self._shown(await self._follower.disco.renew(name))

    async def report(
        self,
        requester: str,
        service: str,
        instance_id: str,
        word: CheckReport,
        note: str,
    ) -> Instance:
        """Report `pass`, `warn` or `fail` to the `ttl` check of an instance."""
        async with self._turn(service, instance_id):
            name = await self._check_owner(requester, service, instance_id)
            return await self._shown(await self._follower.disco.ttl(name, word, note))

    async def deregister(self, requester: str, service: str, instance_id: str) -> Instance:
        """Deregister an instance."""
        async with self._turn(service, instance_id):
            name = await self._check_owner(requester, service, instance_id)
            before = await self._follower.disco.deregister(name)
            await self._until(before, lambda shown: shown is None)
            return before

    async def node_maint(self, requester: str, *, on: bool, reason: str | None = None) -> None:
        """Set or end the maintenance of this node. Instances keep their own."""
        _check_root(requester, "the maintenance of the node")
        await self._follower.disco.maint(on=on, reason=reason or None, node_only=True)
        await self._node_shown()

    async def _node_shown(self) -> None:
        """Wait until the follower has a change of the node, so that the client can read it."""
        if (me := await self._follower.refresh_own_member()) is None:
            return
        wanted = _health(me.maint, me.checks)

        def same(shown: Instance | None) -> bool:
            return shown is None or _health(shown.node_maint, shown.node_checks) == wanted

        with suppress(TimeoutError):
            async with asyncio.timeout(SHOWN_SECONDS):
                for instance in self._follower.own():
                    await self._until(instance, same)

    async def _shown(self, made: Instance) -> Instance:
        """Wait until the follower has a change, so that the client can read it."""

        def same(shown: Instance | None) -> bool:
            state = None if shown is None else (shown.updated_at, shown.state)
            return state == (made.updated_at, made.state)

        await self._until(made, same)
        return made

    async def _until(self, about: Instance, holds: Callable[[Instance | None], bool]) -> None:
        loop = asyncio.get_running_loop()
        end = loop.time() + SHOWN_SECONDS
        while not holds(self._follower.instance(about.service, about.id, about.node)):
            left = end - loop.time()
            if left <= 0:
                return
            index = self._follower.service_index(about.service)
            await self._follower.wait_change(about.service, index, left)


def _health(maint: object, checks: Iterable[Json]) -> object:
    return maint, [(it["id"], it["state"]) for it in checks]


def _check_root(requester: str, what: str) -> None:
    """Raise Refused unless this is root, or the door's own user, who could ask the agent itself."""
    if requester not in {ROOT, f"http/{os.geteuid()}"}:
        raise Refused(
            f"{what} takes out the instances of all users, so over HTTP only root may change it, "
            f"not {requester}; operators can use `discoctl`",
            kind="owner",
        )


def sees_output(request: web.BaseRequest, instance: Instance) -> bool:
    """Return whether the user of a request may read the output of an instance's checks."""
    if _is_a_check(request):
        return False
    return _user_of(request) in {owner_of(instance), ROOT, f"http/{os.geteuid()}"}


def _is_a_check(request: web.BaseRequest) -> bool:
    """Return whether this is an `http` check, which the agent makes as itself for any user.

    Agents up to 0.2.0 do not send the mark, and no user can change their `User-Agent`.
    """
    return CHECK_HEADER in request.headers or request.headers.get("User-Agent") == USER_AGENT


def _user_of(request: web.BaseRequest) -> str | None:
    """Return the user of a request, as `meta.via` has it; None if the kernel does not report it."""
    transport = request.transport
    peer = None if transport is None else transport.get_extra_info("peername")
    if transport is None or peer is None:
        return None
    if not parse_ip(peer[0]).is_loopback:
        return TOKEN
    uid = uid_of_peer(transport.get_extra_info("sockname"), peer)
    return None if uid is None else f"http/{uid}"


def owner_of(instance: Instance) -> str:
    """Return the user that owns an instance, as `meta.via` has it."""
    if instance.owner.uid == os.geteuid():
        return instance.meta.get(VIA, f"http/{instance.owner.uid}")
    return f"http/{instance.owner.uid}"


# -- the user of a connection ----------------------------------------------------------------------

# <linux/netlink.h>, <linux/sock_diag.h>, <linux/inet_diag.h>
NETLINK_SOCK_DIAG, SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST = 4, 20, 1
ANY_STATE = NO_COOKIE = 0xFFFF_FFFF
_HEADER = Struct("=IHHII")  # nlmsghdr: length, type, flags, number, port
_REQUEST = Struct("=4BI")  # inet_diag_req_v2: family, protocol, extensions, padding, states
_ADDRESSES = Struct("!HH16s16s")  # inet_diag_sockid: ports and addresses of both ends
_REST = Struct("=III")  # its interface, and the cookie
_OWNER = Struct("=II")  # at the end of inet_diag_msg: uid, inode
_ADDRESSES_AT = _HEADER.size + 4
_OWNER_AT = _ADDRESSES_AT + _ADDRESSES.size + _REST.size + 12
ANSWER_BYTES = 4_096

SocketAddress = tuple[Any, ...]


def uid_of_peer(own: SocketAddress, peer: SocketAddress) -> int | None:
    """Return the uid that owns the other end of a TCP connection on this host, or None.

    `own` and `peer` are the addresses of the two ends, as `getsockname` and `getpeername` return
    them. The kernel reports the owner of a socket by sock_diag(7). A socket that its process has
    closed has no owner any more, and the kernel reports root: so a socket without an inode counts
    as unknown.
    """
    source, target = parse_ip(peer[0]).packed, parse_ip(own[0]).packed
    family = socket.AF_INET if len(source) == 4 else socket.AF_INET6
    request = _REQUEST.pack(family, socket.IPPROTO_TCP, 0, 0, ANY_STATE)
    request += _ADDRESSES.pack(peer[1], own[1], source, target) + _REST.pack(
        0, NO_COOKIE, NO_COOKIE
    )
    header = _HEADER.pack(_HEADER.size + len(request), SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST, 1, 0)
    try:
        with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_SOCK_DIAG) as kernel:
            kernel.send(header + request)
            answer = kernel.recv(ANSWER_BYTES)
    except OSError:  # a sandbox without AF_NETLINK
        return None
    if _HEADER.unpack_from(answer)[1] != SOCK_DIAG_BY_FAMILY or len(answer) < _OWNER_AT + 8:
        return None
    ports = _ADDRESSES.unpack_from(answer, _ADDRESSES_AT)[:2]
    uid, inode = _OWNER.unpack_from(answer, _OWNER_AT)
    # Where no connection fits, the kernel looks for a socket that listens on the port.
    return int(uid) if inode and ports == (peer[1], own[1]) else None

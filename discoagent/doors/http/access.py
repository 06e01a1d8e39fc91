"""The rules that decide which requests the HTTP door answers.

A browser sends requests on behalf of any page that it shows. The rules refuse those of other sites,
even if the door needs no token: by the `Host`, if a site has rebound its name to this host, else by
the `Origin` or `Sec-Fetch-Site`.

Among the names of `discoagent-dns`, the `Host` may be that of this node or of an address
(`HEX.addr`), with or without the own datacenter, because no registration can change their meaning.
Prometheus sends them after a lookup of SRV records.

A POST without an `Origin` is not from a browser, so any `Host` is accepted: Envoy sends the name of
its cluster.

The TLS listener always needs a token, and the plain one only with `token_file`. A request with the
read token can only read, on either listener.
"""

import hmac
import re
from collections.abc import Callable, Collection
from contextvars import ContextVar
from functools import lru_cache

from aiohttp import web

from discoagent import endpoints
from discoagent.config.settings import DnsSettings
from discoagent.doors.dns.forms import datacenter_labels
from discoagent.doors.http.consul.missing import REASONS
from discoagent.doors.http.secret_files import Tokens
from discoagent.errors import Refused
from discoagent.phoenix.frames import bearer_token

PAGE_REDIRECTS = {"/": "ui", "/ui/": "../ui"}  # relative, so that they keep a proxy's path prefix
PAGE_PATHS = frozenset({"/ui", *PAGE_REDIRECTS})  # other sites may link to these
OPEN = PAGE_PATHS | {"/v1/status/leader"}  # need no token: they have no data
PRESENCE_SOCKET = "/v1/socket/websocket"  # a GET that leads to changes
LISTEN = "/v1/listen"  # a GET for the messages of applications, which are no part of the registry
ENVOY_PATH = "/v3/discovery:endpoints"  # a POST that changes nothing
# Only these take the token from the query, because some of Consul's clients can send no header.
OF_CONSUL = tuple(
    f"/v1/{it}" for it in ("acl/", "agent/", "catalog/", "health/", "status/", *REASONS)
)

_has_read_token = ContextVar("has_read_token", default=False)
_has_full_token = ContextVar("has_full_token", default=False)
_FIXED = re.compile(
    r"(([0-9a-f]{8}|[0-9a-f]{32})[.]addr|(?P<node>.+)[.]node)[.]"
    r"((?P<datacenter>.+)[.])??"
    rf"({'|'.join(map(re.escape, DnsSettings().domains))})"
)


class Access:
    """The rules for requests. `hosts`: names of this host.

    `place` returns the names of the node and of its datacenter.
    """

    def __init__(
        self, tokens: Tokens, hosts: Collection[str], place: Callable[[], tuple[str, str]]
    ) -> None:
        self._tokens = tokens
        self._hosts = frozenset(hosts)
        self._place = place
        self._is_ours = lru_cache(maxsize=16)(self._names_this_host)  # clients repeat a `Host`

    def check(self, request: web.BaseRequest) -> None:
        """Raise Refused if the request may not be answered."""
        host = request.headers.get("Host", "")
        browser = request.method != "POST" or "Origin" in request.headers
        if host and browser and not self._is_ours(host, *self._place()):
            raise Refused(
                f"Host {host!r} is not a name of this host; add it to `hosts` in [http]",
                kind="host",
            )
        if request.path not in PAGE_PATHS and _is_foreign(request, host):
            raise Refused("pages of other origins may not use this API", kind="origin")
        if any(self._tokens):
            self._check_token(request)

    def _check_token(self, request: web.BaseRequest) -> None:
        given = _token_of(request)
        _has_read_token.set(_is_token(given, self._tokens.read))
        _has_full_token.set(_is_token(given, self._tokens.full))
        if request.path in OPEN or has_full_token():
            return
        if has_read_token():
            if not _only_reads(request):
                raise read_token_refusal()
        elif self._tokens.full is not None or not _is_plain(request):
            raise Refused(
                "this needs a token: send `Authorization: Bearer TOKEN` or `X-Consul-Token: TOKEN`",
                kind="token",
            )

    def _names_this_host(self, host: str, node: str, datacenter: str) -> bool:
        name, node = _name(host), node.lower()
        if fixed := _FIXED.fullmatch(name):
            is_own = fixed["node"] in (None, node)
            if fixed["datacenter"] is None:
                return is_own
            if is_own and fixed["datacenter"] == datacenter_labels(datacenter.lower()):
                return True
        return (
            name in self._hosts
            or name == "localhost"
            or endpoints.is_literal(name)
            or name == node != ""
        )


def has_read_token() -> bool:
    """Return whether the request that this task answers has the read token."""
    return _has_read_token.get()


def has_full_token() -> bool:
    """Return whether the request that this task answers has the token of `token_file`."""
    return _has_full_token.get()


def read_token_refusal() -> Refused:
    """Return the error for a request that the read token does not permit."""
    return Refused(
        "the read token permits only reading; changes, broadcasts and the presence socket need the "
        "token of `token_file`",
        kind="read-only",
    )


def _is_plain(request: web.BaseRequest) -> bool:
    """Return whether a request is known to come from the plain listener.

    `request.secure` will not do: a connection that is lost has no transport, and may have had TLS.
    """
    transport = request.transport
    return transport is not None and transport.get_extra_info("sslcontext") is None


def _only_reads(request: web.BaseRequest) -> bool:
    if request.method == "POST":
        return request.path == ENVOY_PATH
    return request.method in {"GET", "HEAD"} and request.path not in {PRESENCE_SOCKET, LISTEN}


def _token_of(request: web.BaseRequest) -> str:
    """Return the token that a request offers; "" if it has none."""
    scheme, _, credentials = request.headers.get("Authorization", "").partition(" ")
    given = credentials.strip() if scheme.lower() == "bearer" else ""
    given = given or request.headers.get("X-Consul-Token", "")
    offered = ",".join(request.headers.getall("Sec-WebSocket-Protocol", ())).split(",")
    given = given or bearer_token(offered) or ""
    if not given and request.path.startswith(OF_CONSUL):
        given = request.query.get("token", "")
    return given


def _is_token(given: str, token: str | None) -> bool:
    return token is not None and hmac.compare_digest(given.encode(errors="replace"), token.encode())


def _name(host: str) -> str:
    """Return the name in a `Host` header, without port, brackets and final dot."""
    if host.startswith("["):
        return host[1:].partition("]")[0]
    return host.partition(":")[0].lower().removesuffix(".")


def _is_foreign(request: web.BaseRequest, host: str) -> bool:
    """Return whether a browser sends the request for a page of another origin."""
    origin = request.headers.get("Origin")
    if origin is not None:
        return origin.partition("://")[2].lower() != host.lower()
    return request.headers.get("Sec-Fetch-Site", "none") not in {"none", "same-origin"}

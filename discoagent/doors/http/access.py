"""The rules that decide which requests the HTTP door answers.

A browser sends requests on behalf of any page that it shows. The rules refuse those of other sites,
even if the door needs no token: by the `Host`, if a site has rebound its name to this host, else by
the `Origin` or `Sec-Fetch-Site`.

Among the names of `discoagent-dns`, the `Host` may be that of this node or of an address
(`HEX.addr`), because no registration can change their meaning. Prometheus sends them after a lookup
of SRV records.

A POST without an `Origin` is not from a browser, so any `Host` is accepted: Envoy sends the name of
its cluster.
"""

import errno
import hmac
import re
from collections.abc import Callable, Collection
from functools import lru_cache

from aiohttp import web

from discoagent import endpoints
from discoagent.channels.frames import bearer_token
from discoagent.config.settings import DnsSettings
from discoagent.doors.http.consul.missing import REASONS
from discoagent.errors import InvalidRequest, Refused
from discoagent.system import file_rights
from discoagent.system.text_files import TextFileError, read_text

UNIT = "discoagent-http"
TOKEN_BYTES_MAX = 4_096
OPEN = frozenset({"/", "/ui", "/ui/", "/v1/status/leader"})  # need no token: they have no data
# Only these take the token from the query, because some of Consul's clients can send no header.
OF_CONSUL = tuple(
    f"/v1/{it}" for it in ("acl/", "agent/", "catalog/", "health/", "status/", *REASONS)
)

_FIXED = re.compile(
    r"(([0-9a-f]{8}|[0-9a-f]{32})[.]addr|(?P<node>.+)[.]node)[.]"
    rf"({'|'.join(map(re.escape, DnsSettings().domains))})"
)


def read_token(path: str) -> str | None:
    """Return the token in a file; None without a file. Raises InvalidRequest."""
    if not path:
        return None
    try:
        raw = read_text(path).encode().strip()
    except TextFileError as error:
        text = f"http.token_file: cannot read {error}"
        if error.errno == errno.EACCES:
            text += f"; {file_rights.secret_remedy(path, UNIT)}"
        elif remedy := file_rights.hidden_remedy(path):
            text += f"; {remedy}"
        raise InvalidRequest(text, field="http.token_file") from None
    if not raw or len(raw) > TOKEN_BYTES_MAX or not raw.isascii() or len(raw.split()) != 1:
        raise InvalidRequest(
            f"http.token_file: {path} must contain a token: one word of at most "
            f"{TOKEN_BYTES_MAX} ASCII characters, such as from `openssl rand -hex 32`",
            field="http.token_file",
        )
    return raw.decode()


def exposed_token(path: str) -> list[str]:
    """Return a warning if other users of this host may read the token."""
    if not path or not (readers := file_rights.exposure(path)):
        return []
    remedy = file_rights.secret_remedy(path, UNIT)
    return [f"http.token_file: {path} may be read by {readers}; {remedy}"]


class Access:
    """The rules for requests. `hosts`: names of this host; `node` returns the name of the node."""

    def __init__(self, token: str | None, hosts: Collection[str], node: Callable[[], str]) -> None:
        self.token = token
        self._hosts = frozenset(hosts)
        self._node = node
        self._is_ours = lru_cache(maxsize=16)(self._names_this_host)  # clients repeat a `Host`

    def check(self, request: web.BaseRequest) -> None:
        """Raise Refused if the request may not be answered."""
        host = request.headers.get("Host", "")
        browser = request.method != "POST" or "Origin" in request.headers
        if host and browser and not self._is_ours(host, self._node()):
            raise Refused(
                f"Host {host!r} is not a name of this host; add it to `hosts` in [http]",
                kind="host",
            )
        if request.path != "/ui" and _is_foreign(request, host):
            raise Refused("pages of other origins may not use this API", kind="origin")
        if self.token is not None and request.path not in OPEN and not self._has_token(request):
            raise Refused(
                "this needs a token: send `Authorization: Bearer TOKEN` or `X-Consul-Token: TOKEN`",
                kind="token",
            )

    def _names_this_host(self, host: str, node: str) -> bool:
        name, node = _name(host), node.lower()
        if fixed := _FIXED.fullmatch(name):
            return fixed["node"] in (None, node)
        return (
            name in self._hosts
            or name == "localhost"
            or endpoints.is_literal(name)
            or name == node != ""
        )

    def _has_token(self, request: web.BaseRequest) -> bool:
        assert self.token is not None
        scheme, _, credentials = request.headers.get("Authorization", "").partition(" ")
        given = credentials.strip() if scheme.lower() == "bearer" else ""
        given = given or request.headers.get("X-Consul-Token", "")
        offered = ",".join(request.headers.getall("Sec-WebSocket-Protocol", ())).split(",")
        given = given or bearer_token(offered) or ""
        if not given and request.path.startswith(OF_CONSUL):
            given = request.query.get("token", "")
        return hmac.compare_digest(given.encode(errors="replace"), self.token.encode())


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

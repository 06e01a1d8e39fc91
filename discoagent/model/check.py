"""Health checks as values, and their packed form in the local API and in entries. Pure.

The *private* options of a check may be secrets. They stay on its host, so an entry lacks them.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from discoagent.errors import InvalidRequest
from discoagent.model import duration

PASSING, WARNING, PENDING, CRITICAL = "passing", "warning", "pending", "critical"
RANK = {PASSING: 0, WARNING: 1, PENDING: 2, CRITICAL: 3}  # the highest counts
WORDS = {"pass": PASSING, "warn": WARNING, "fail": CRITICAL}  # the reports for a `ttl` check
USER_AGENT = "discoagent"  # of `http` checks
CHECK_HEADER = "Discoagent-Check"  # marks their requests, whatever headers their owner sets
PORT = "port"  # checks that the process listens on its port; only the agent adds it
TTL_FALL = 1  # a reported failure counts at once
PRIVATE = ("header", "method", "body")  # the private options

Json = dict[str, Any]
Header = tuple[tuple[str, str], ...]  # names and values, in the order in which they are sent


class Check(NamedTuple):
    """A health check: its target, its interval, and the outcomes in a row that change its state.

    Create one with `http`, `tcp`, `grpc`, `exec` or `ttl`. Durations are texts ("5s") or seconds.
    `rise` successes in a row improve the state, `fall` failures in a row worsen it.
    """

    kind: str
    target: str | None = None
    command: tuple[str, ...] = ()
    interval_ms: int = 5_000
    timeout_ms: int = 2_000
    rise: int = 1
    fall: int = 2
    match: str | None = None
    tls_server_name: str | None = None
    tls_skip_verify: bool = False
    header: Header = ()
    method: str = "GET"
    body: str = ""
    tls: bool = False

    @classmethod
    def http(  # noqa: PLR0917 - the order that users were promised
        cls,
        path_or_url: str,
        interval: str | float = "5s",
        timeout: str | float = "2s",
        rise: int = 1,
        fall: int = 2,
        match: str | None = None,
        *,
        tls_server_name: str | None = None,
        tls_skip_verify: bool = False,
        header: Mapping[str, str | Sequence[str]] | Sequence[tuple[str, str]] = (),
        method: str = "GET",
        body: str = "",
    ) -> "Check":
        """Request a path of the instance, or a URL. 2xx passes, 429 warns, everything else fails.

        `match`: a text that must occur in the first 64 KiB of the response.
        `tls_server_name`: the name to ask for by SNI and to verify, in place of the URL's host.
        `tls_skip_verify`: accept any certificate.
        `header`: headers to send, such as {"Host": "shop.example"}; a list for several values.
        `USER:PASSWORD@` in a URL becomes the header `Authorization`.
        `method`, `body`: those of the request. No other agent gets them, or the headers.
        """
        target = f"http:{path_or_url}" if path_or_url.startswith("/") else path_or_url
        target, pairs = without_user(target, header_of(header, "check"))
        return _timed(
            "http",
            interval,
            timeout,
            rise,
            fall,
            target=target,
            match=match,
            tls_server_name=tls_server_name,
            tls_skip_verify=tls_skip_verify,
            header=pairs,
            method=method,
            body=body,
        )

    @classmethod
    def tcp(
        cls,
        host_port: str | None = None,
        interval: str | float = "5s",
        timeout: str | float = "2s",
        rise: int = 1,
        fall: int = 2,
    ) -> "Check":
        """Connect to the instance's own address and port, or to `HOST:PORT`; `:PORT` is local."""
        return _timed("tcp", interval, timeout, rise, fall, target=with_host(host_port))

    @classmethod
    def grpc(
        cls,
        target: str | None = None,
        interval: str | float = "5s",
        timeout: str | float = "2s",
        rise: int = 1,
        fall: int = 2,
        *,
        tls: bool = False,
        tls_server_name: str | None = None,
        tls_skip_verify: bool = False,
    ) -> "Check":
        """Call gRPC's health service; only SERVING passes. The agent needs the extra `grpc`.

        `target`: `HOST:PORT/NAME`. Without `HOST:PORT` it is the instance's own; without `/NAME`
        the server as a whole is asked for.
        `tls`: connect with TLS. The other two options are those of `http`, and count with it.
        """
        return _timed(
            "grpc",
            interval,
            timeout,
            rise,
            fall,
            target=with_host(target),
            tls=tls,
            tls_server_name=tls_server_name,
            tls_skip_verify=tls_skip_verify,
        )

    @classmethod
    def exec(
        cls,
        command: Sequence[str],
        interval: str | float = "5s",
        timeout: str | float = "2s",
        rise: int = 1,
        fall: int = 2,
    ) -> "Check":
        """Run a command as the owner of the instance, without a shell.

        Exit code 0 passes, 1 warns, everything else fails.
        """
        if isinstance(command, str):
            raise InvalidRequest(
                f'check: must be a list of words such as ["pg_isready", "-q"], not {command!r}',
                field="check",
            )
        return _timed("exec", interval, timeout, rise, fall, command=tuple(command))

    @classmethod
    def ttl(cls, interval: str | float) -> "Check":
        """Fail unless the owner reports `ttl pass` (or `warn`) again within this time."""
        return _timed("ttl", interval, "2s", 1, TTL_FALL)

    def packed(self) -> Json:
        """Return the map for the local API, which `api.check_rules.read` parses."""
        packed: Json = {"kind": self.kind}
        if self.kind == "exec":
            packed["command"] = list(self.command)
        elif self.kind != "ttl":
            packed["target"] = self.target
        packed["interval_ms"] = self.interval_ms
        if self.kind != "ttl":
            packed |= {"timeout_ms": self.timeout_ms, "rise": self.rise, "fall": self.fall}
        if self.match is not None:
            packed["match"] = self.match
        # Only if they are set, because agents without these options refuse their keys.
        if self.tls:
            packed["tls"] = self.tls
        if self.tls_server_name is not None:
            packed["tls_server_name"] = self.tls_server_name
        if self.tls_skip_verify:
            packed["tls_skip_verify"] = self.tls_skip_verify
        return packed | _private(self)

    @property
    def same_thing(self) -> tuple[object, ...]:
        """The target without timing and headers: while it is unchanged, the state is preserved."""
        tls = (self.tls, self.tls_server_name, self.tls_skip_verify)
        return (self.kind, self.target, self.command, self.match, *tls)

    @property
    def needs_port(self) -> bool:
        """True if the check connects to the instance's own port."""
        own_url = self.kind == "http" and "://" not in str(self.target)
        return own_url or (self.kind in ("tcp", "grpc") and self.host_port is None)

    @property
    def host_port(self) -> str | None:
        """The `HOST:PORT` of a `tcp` or `grpc` check; None for the instance's own."""
        return (self.target or "").partition("/")[0] or None

    def __repr__(self) -> str:
        header = tuple((name, "...") for name, _ in self.header)
        shown = self._replace(header=header, body=self.body and "...")._asdict()
        return f"Check({', '.join(f'{name}={value!r}' for name, value in shown.items())})"

    def __str__(self) -> str:
        if self.kind == "exec":
            from shlex import join  # here, because `discoctl list` does not need it

            return f"exec:{join(self.command)}"
        if self.kind == "http":
            return str(self.target)
        return self.kind if self.target is None else f"{self.kind}:{self.target}"


def _timed(
    kind: str, interval: str | float, timeout: str | float, rise: int, fall: int, **what: Any
) -> Check:
    return Check(
        kind,
        interval_ms=_milliseconds(interval, "interval"),
        timeout_ms=_milliseconds(timeout, "timeout"),
        rise=rise,
        fall=fall,
        **what,
    )


def _milliseconds(value: str | float, name: str) -> int:
    try:
        return duration.milliseconds(value)
    except ValueError as error:
        raise InvalidRequest(f"check: {name} {error}", field="check") from None


def with_host(target: str | None) -> str | None:
    """Return a target with `localhost` in front of a bare `:PORT`."""
    bare = isinstance(target, str) and target[:1] == ":" and target[1:2].isdigit()
    return f"localhost{target}" if bare else target


def header_of(value: object, field: str) -> Header:
    """Return a map of headers, or a list of pairs, as pairs. Raises InvalidRequest."""
    pairs = value
    if isinstance(value, Mapping):
        pairs = [
            (name, text)
            for name, texts in value.items()
            for text in (texts if isinstance(texts, list | tuple) else [texts])
        ]
    if not isinstance(pairs, list | tuple) or not all(map(_is_pair, pairs)):
        raise InvalidRequest(
            f'{field}: header must be a map of texts, such as {{ Host = "shop.example" }}',
            field=field,
        )
    return tuple((name, text.strip(" ")) for name, text in pairs)


def _is_pair(value: object) -> bool:
    return isinstance(value, list | tuple) and [isinstance(it, str) for it in value] == [True, True]


def without_user(url: str, header: Header) -> tuple[str, Header]:
    """Move the `USER:PASSWORD@` of a URL into the headers, unless they have `Authorization`."""
    if "@" not in url:
        return url, header
    import re  # here, because `discoctl list` needs none of these
    from base64 import b64encode
    from urllib.parse import unquote_to_bytes

    found = re.fullmatch(r"(https?://)([^/?#\x00-\x1f]*)@(.*)", url)
    if found is None:
        return url, header
    scheme, credentials, rest = found.groups()
    if all(name.lower() != "authorization" for name, _ in header):
        user, _, password = credentials.encode(errors="replace").partition(b":")
        basic = b64encode(unquote_to_bytes(user + b":" + password)).decode()
        header = (*header, ("Authorization", f"Basic {basic}"))
    return scheme + rest, header


def _private(check: Check) -> Json:
    """Return the private options that are set, packed. Agents without them refuse their keys."""
    packed: Json = {"header": [list(it) for it in check.header]} if check.header else {}
    if check.method != "GET":
        packed["method"] = check.method
    if check.body != "":
        packed["body"] = check.body
    return packed


def private_of(checks: Iterable[Check]) -> tuple[Json, ...]:
    """Return the private options of each check; nothing if none has any."""
    maps = tuple(map(_private, checks))
    return maps if any(maps) else ()


def whole(held: Mapping[str, Any], private: Mapping[str, Any]) -> Check:
    """Return the check of an entry's map, with the private options of another map."""
    return of(held)._replace(
        header=tuple(map(tuple, private.get("header", ()))),
        method=private.get("method", "GET"),
        body=private.get("body", ""),
    )


def completed(held_checks: Iterable[Json], known: Iterable[Json]) -> tuple[Check, ...]:
    """Return the checks of an entry, with the private options of those `known` in packed form."""
    left, checks = list(known), []
    for each in held_checks:
        at = next((at for at, it in enumerate(left) if of(it) == of(each)), None)
        checks.append(whole(each, {} if at is None else left.pop(at)))
    return tuple(checks)


def of(held: Mapping[str, Any]) -> Check:
    """Return the check described by an entry's map, without its state and its private options."""
    known = {name: held[name] for name in Check._fields if name in held and name not in PRIVATE}
    if "command" in known:
        known["command"] = tuple(known["command"])
    if known["kind"] == "ttl":
        known["fall"] = TTL_FALL
    return Check(**known)


def held(
    check: Check, state: str = PENDING, *, flapping: bool = False, reason: str | None = None
) -> Json:
    """Return the map of a check for an entry. `reason`: why its state is not `passing`.

    Agents without this field ignore it, and a passing check is packed as they pack it.
    """
    known = {"reason": reason} if reason else {}
    public = {name: value for name, value in check.packed().items() if name not in PRIVATE}
    return {**public, "state": state, "flapping": flapping, **known}


def carried(wanted: Iterable[Check], before: Sequence[Json]) -> tuple[Json, ...]:
    """Return the maps of these checks for an entry. With the same target the state is preserved."""
    states: dict[object, list[Json]] = {}  # several may differ in their headers alone
    for each in before:
        states.setdefault(of(each).same_thing, []).append(each)
    maps = []
    for check in wanted:
        same = states.get(check.same_thing, [{}])
        known = same.pop(0) if len(same) > 1 else same[0]
        maps.append(
            held(
                check,
                known.get("state", PENDING),
                flapping=known.get("flapping", False),
                reason=known.get("reason"),
            )
        )
    return tuple(maps)


def worst(held_checks: Iterable[Json]) -> str:
    """Return the state of an instance with these checks; without checks it is passing."""
    states = [str(each["state"]) for each in held_checks]
    return max(states, key=lambda state: RANK.get(state, 0), default=PASSING)

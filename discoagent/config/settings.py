"""The configuration keys: how each value is read from TOML and from plain text.

A reader returns the parsed value. Otherwise it raises SettingError with the rest of a sentence that
begins with the key: "must be ...". `config.py` adds the source, and collects all errors.

`[http]`, `[dns]` and `[xds]`, the settings of the doors, stand in the agent's own files:

    [http]
    listen = "127.0.0.1:8500"      # Consul's port, which its clients use by default
    token_file = ""                # a file with the token that requests must carry
    read_token_file = ""           # a file with a further token, which permits only reading
    tls_listen = ""                # a second listener, with TLS; it always needs a token
    tls_cert_file = ""
    tls_key_file = ""
    write = true                   # false: PUT and DELETE are refused
    hosts = []                     # names that the `Host` header may have, besides this host's own
    datacenter = "dc1"             # the name that Consul's clients see; DNS reads it, too
    max_stale = "5m"               # how long to serve cached data while the agent is unreachable
    [dns]
    listen = "127.0.0.1:8600"
    domains = ["disco.internal", "consul"]
    ttl = "0s"
    allow = []                     # networks, besides loopback, that may ask
    max_stale = "5m"
    [xds]
    listen = "127.0.0.1:8502"      # Consul's port for xDS
    allow = []
    max_stale = "5m"
    eject = true                   # clients stop calling an instance whose calls fail

The agent ignores these tables, but for a valid `http.datacenter`; `discoagent --check-config`
checks them.
"""

import os
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, fields
from typing import Any

from discoagent import endpoints
from discoagent.api import socket_path
from discoagent.api.rules import LOG_LEVELS
from discoagent.config import datacenters, join, policy
from discoagent.core import limits
from discoagent.core.limits import NUMBER_MAX
from discoagent.core.names import has_control, is_label, is_name
from discoagent.core.timing import Timing
from discoagent.errors import InvalidRequest, shorten
from discoagent.model import duration
from discoagent.model.instance import DEFAULT_DATACENTER
from discoagent.store.rows import EVENTS_LEAST
from discoagent.system import toml_files
from discoagent.system.text_files import TextFileError

LABEL_VALUE_BYTES_MAX = 1_024
TABLES = (
    *("timing", "labels", "policy", "history", "limits", "remote", "gateway"),
    *("http", "dns", "xds", "containers"),
)
REMOTES = "gateway.remote"  # a list of tables; each becomes the keys `gateway.remote.NAME.KEY`
PATTERNS_MAX = 1_000
PATTERN_CHARACTERS_MAX = 1_024
HISTORY_ROWS_MAX = 10_000_000
HISTORY_DAYS_MAX = 3_650
A_RECORD_LIMIT_MAX = 1_000  # so many A and AAAA records together fit into an answer by TCP
LOG_FORMATS = ("text", "json", "journal")

_DOMAIN_LABEL = re.compile(r"(?!-)[a-z0-9_-]{1,63}(?<!-)", re.ASCII)
_SERVICE_PATTERN = re.compile(r"[A-Za-z0-9._*?!\[\]-]+")
_SET = re.compile(r"\[!?.[^]]*\]")  # of characters, in a pattern
_UNITS = {"KiB": 2**10, "MiB": 2**20, "GiB": 2**30}
_SIZE = re.compile(rf"([0-9]{{1,9}}) ?({'|'.join(_UNITS)})")
_MODE = re.compile(r"(?:0o|0)?[0-7]{3}", re.ASCII)


MAX_STALE = 300.0  # seconds


@dataclass(frozen=True, slots=True)
class HttpSettings:
    """The settings of `discoagent-http`."""

    listen: str = "127.0.0.1:8500"
    token_file: str = ""
    write: bool = True
    hosts: tuple[str, ...] = ()
    datacenter: str = DEFAULT_DATACENTER
    max_stale: float = MAX_STALE
    datacenter_is_set: bool = False  # not a key: is `datacenter` given, even as the default?
    read_token_file: str = ""
    tls_listen: str = ""
    tls_cert_file: str = ""
    tls_key_file: str = ""

    @property
    def explicit_datacenter(self) -> str | None:
        """Return `datacenter` if it is set; None if the name is the agent's."""
        is_set = self.datacenter_is_set or self.datacenter != DEFAULT_DATACENTER
        return self.datacenter if is_set else None

    def problems(self) -> Iterator[str]:
        """Yield a sentence for each combination of values that cannot be used."""
        if _exposed(self.listen) and not self.token_file:
            yield (
                f"http.listen {self.listen} is open to other hosts, which requires a token; set "
                "http.token_file to the path of a file that contains one"
            )
        yield from self._tls_problems()

    def _tls_problems(self) -> Iterator[str]:
        keys = ("tls_listen", "tls_cert_file", "tls_key_file")
        unset = [f"http.{key}" for key in keys if not getattr(self, key)]
        if 0 < len(unset) < len(keys):
            yield f"the three settings for TLS come together; set {' and '.join(unset)}, too"
        if not self.tls_listen:
            return
        if not (self.token_file or self.read_token_file):
            yield (
                "http.tls_listen requires a token; set http.read_token_file or http.token_file to "
                "the path of a file that contains one"
            )
        if _overlap(self.listen, self.tls_listen):
            yield (
                f"http.tls_listen {self.tls_listen} has the port of http.listen {self.listen}; "
                "TLS is a second listener, so give it another port"
            )


@dataclass(frozen=True, slots=True)
class DnsSettings:
    """The settings of `discoagent-dns`; `ttl` in seconds."""

    listen: str = "127.0.0.1:8600"
    domains: tuple[str, ...] = ("disco.internal", "consul")
    ttl: float = 0.0
    allow: tuple[str, ...] = ()
    max_stale: float = MAX_STALE
    datacenter: str | None = None  # not a key: `http.datacenter`, if that is set
    node_targets: bool = False
    a_record_limit: int = 0  # 0 means no limit

    def problems(self) -> Iterator[str]:
        """Yield a sentence for each combination of values that cannot be used."""
        yield from _allow_problems("dns", self.listen, self.allow)


@dataclass(frozen=True, slots=True)
class XdsSettings:
    """The settings of `discoagent-xds`; `eject` turns on the clients' outlier detection."""

    listen: str = "127.0.0.1:8502"
    allow: tuple[str, ...] = ()
    max_stale: float = MAX_STALE
    eject: bool = True

    def problems(self) -> Iterator[str]:
        """Yield a sentence for each combination of values that cannot be used."""
        yield from _allow_problems("xds", self.listen, self.allow)


@dataclass(frozen=True, slots=True)
class ContainersSettings:
    """The settings of `discoagent-containers`; `engine` is the path of a socket, or empty."""

    listen: str = "127.0.0.1:8700"
    engine: str = ""

    def problems(self) -> Iterator[str]:
        """Yield nothing: all combinations of values can be used."""
        yield from ()


DoorSettings = HttpSettings | DnsSettings | XdsSettings | ContainersSettings
DOORS: dict[str, type[DoorSettings]] = {
    "http": HttpSettings,
    "dns": DnsSettings,
    "xds": XdsSettings,
    "containers": ContainersSettings,
}


def _exposed(listen: str) -> bool:
    """Return whether other hosts may reach an address: all but loopback."""
    return not endpoints.is_loopback(endpoints.parse(listen, any_port=True, port_max=65_535).host)


def _allow_problems(table: str, listen: str, allow: Sequence[str]) -> Iterator[str]:
    """Yield a sentence if a door that has no token listens beyond loopback without `allow`."""
    if _exposed(listen) and not allow:
        yield (
            f"{table}.listen {listen} is open to other hosts; set {table}.allow to the networks "
            'that may ask, such as ["10.0.0.0/8"]'
        )


def _overlap(one: str, other: str) -> bool:
    """Return whether two addresses have the same port, on the same host or on all."""
    ours, theirs = (endpoints.parse(it, any_port=True, port_max=65_535) for it in (one, other))
    hosts = {ours.host, theirs.host}
    has_wildcard = any(map(endpoints.is_wildcard, hosts))
    return ours.port == theirs.port != 0 and (len(hosts) == 1 or has_wildcard)


class SettingError(ValueError):
    """A value is invalid; the message is the end of a sentence."""


def _text(value: object) -> str:
    if not isinstance(value, str):
        raise SettingError(f"must be a string, not {shorten(value)}")
    return value


def _name(value: object) -> str:
    text = _text(value)
    if not is_name(text):
        raise SettingError(
            f"must be 1 to {limits.NAME_BYTES_MAX} characters of A-Z a-z 0-9 . _ -, "
            f"not {shorten(text)}"
        )
    return text


def _endpoint(
    value: object, *, any_port: bool = False, port_max: int = endpoints.PORT_MAX
) -> endpoints.Endpoint:
    try:
        return endpoints.parse(_text(value).strip(), field="", any_port=any_port, port_max=port_max)
    except SettingError:
        raise
    except ValueError as error:
        raise SettingError(str(error).strip()) from None


def _bind(value: object) -> str:
    return str(_endpoint(value, any_port=True))


def _listen(value: object) -> str:
    return str(_endpoint(value, any_port=True, port_max=65_535))


def _optional_listen(value: object) -> str:
    return _listen(value) if value != "" else ""


def _fixed_listen(value: object) -> str:
    return str(_endpoint(value, port_max=65_535))


def _reachable(value: object, port_max: int = endpoints.PORT_MAX) -> str:
    endpoint = _endpoint(value, port_max=port_max)
    _refuse_wildcard(endpoint, value)
    return str(endpoint)


def _refuse_wildcard(endpoint: endpoints.Endpoint, value: object) -> None:
    if endpoints.is_wildcard(endpoint.host):
        raise SettingError(f"must name one host, not every address: {shorten(value)}")


def _list(
    reader: Callable[[object], str], form: str, most: int, plural: str
) -> Callable[[object], tuple[str, ...]]:
    """Return the reader of a list, which drops repeated items."""

    def read(value: object) -> tuple[str, ...]:
        if not isinstance(value, list | tuple):
            raise SettingError(f"must be a list of {form}, not {shorten(value)}")
        if len(value) > most:
            raise SettingError(f"must have at most {most} {plural}, not {len(value)}")
        return tuple(dict.fromkeys(map(reader, value)))

    return read


def _endpoints(
    most: int, port_max: int = endpoints.PORT_MAX
) -> Callable[[object], tuple[str, ...]]:
    return _list(lambda it: _reachable(it, port_max), "HOST:PORT", most, "addresses")


def _seed(text: str) -> str:
    """Return HOST:PORT, or only HOST: `Config.seeds` then adds the port of `bind`."""
    try:
        endpoint = endpoints.parse_seed(text, join.DEFAULT_PORT)
    except ValueError as error:
        raise SettingError(str(error).strip()) from None
    if endpoints.with_port(text, endpoint.port) == text:
        return _reachable(text)
    _refuse_wildcard(endpoint, text)
    return endpoint.host


def _join_entry(value: object) -> str:
    text = _text(value).strip()
    if not join.is_source(text):
        return _seed(text)
    source = join.parse_source(text)
    return source.name if isinstance(source, join.BeaconEntry) else text


def datacenter(value: object) -> str:
    """Return the name of a datacenter, in lower case. Raises SettingError."""
    text = _text(value)
    if not is_label(text):
        raise SettingError(
            "must be a DNS label, 1 to 63 characters of a-z 0-9 _ - with no - at an end, "
            f"not {shorten(text)}"
        )
    return text.lower()


def _pattern(value: object) -> str:
    text = _text(value)
    if not 1 <= len(text) <= PATTERN_CHARACTERS_MAX or has_control(text):
        raise SettingError(
            f"must have patterns of 1 to {PATTERN_CHARACTERS_MAX} printable characters, "
            f"not {shorten(text)}"
        )
    if "[" in _SET.sub("", text):
        raise SettingError(f"has the pattern {shorten(text)}, in which a [ is not closed")
    return text


def _service_pattern(value: object) -> str:
    text = _pattern(value)
    if not _SERVICE_PATTERN.fullmatch(text):
        raise SettingError(
            f"has the pattern {shorten(text)}, which no service can match: names consist of "
            "A-Z a-z 0-9 . _ -, and the wildcards are * ? [...]"
        )
    return text


def _patterns(reader: Callable[[object], str]) -> Callable[[object], tuple[str, ...]]:
    return _list(reader, 'patterns such as ["web", "api-*"]', PATTERNS_MAX, "patterns")


def _remotes(value: object) -> Sequence[Mapping[str, object]]:
    """Read the list of tables; their keys are read one by one."""
    if not isinstance(value, list) or not all(isinstance(each, Mapping) for each in value):
        raise SettingError(
            f"must be a list of tables, each below a line [[{REMOTES}]], not {shorten(value)}"
        )
    return value


def _socket_path(value: object) -> str:
    text = _text(value)
    try:
        return socket_path.check_path(os.path.abspath(text) if text else text)
    except InvalidRequest as error:
        raise SettingError(f"cannot be used: {error.message.removeprefix('socket: ')}") from None


def engine_socket(value: object) -> str:
    """Return the path in the address of a container engine; "" for "". Raises SettingError."""
    text = _text(value)
    if not text:
        return text
    if text.startswith("unix:///") and "\0" not in text:
        return text.removeprefix("unix://")
    scheme, found, _ = text.partition("://")
    if found and scheme != "unix":  # the rest may have a password
        raise SettingError(
            f"must be unix:///PATH, not an address of {shorten(scheme)}: the engine must run on "
            "this host, because an instance ends with the process of its container"
        )
    raise SettingError(f"must be unix:///PATH, not {shorten(text)}")


def _directory(value: object) -> str:
    text = _text(value)
    if not text or "\0" in text:
        raise SettingError("must be the path of a directory")
    return os.path.abspath(text)


def _file(value: object) -> str:
    text = _text(value)
    if not text or "\0" in text:
        raise SettingError("must be the path of a file")
    return os.path.abspath(text)


def _optional_file(value: object) -> str:
    return _file(value) if value != "" else ""


def _domains(value: object) -> tuple[str, ...]:
    """Read names of hosts or domains, which have no case and no dot at the end."""
    if not isinstance(value, list | tuple):
        raise SettingError(f"must be a list of domain names, not {shorten(value)}")
    names = []
    for each in value:
        text = _text(each).lower().removesuffix(".")
        if len(text) > 253 or not all(map(_DOMAIN_LABEL.fullmatch, text.split("."))):
            raise SettingError(f"must be a list of domain names, not of {shorten(each)}")
        names.append(text)
    return tuple(dict.fromkeys(names))


def _some(reader: Callable[[object], tuple[str, ...]]) -> Callable[[object], tuple[str, ...]]:
    def read(value: object) -> tuple[str, ...]:
        found = reader(value)
        if not found:
            raise SettingError("must not be empty")
        return found

    return read


def _mode(value: object) -> int:
    if not isinstance(value, str) or not _MODE.fullmatch(value):
        raise SettingError(f'must be a string of octal digits such as "0660", not {shorten(value)}')
    return int(value, 8)


def _group(value: object) -> str:
    text = _text(value)
    if not text or "\0" in text:
        raise SettingError("must be the name of a group")
    return text


def _flag(value: object) -> bool:
    if not isinstance(value, bool):
        quotes = " without quotes" if str(value).lower() in ("true", "false") else ""
        raise SettingError(f"must be true or false{quotes}, not {shorten(value)}")
    return value


def _label(value: object) -> str:
    text = _text(value)
    if len(text.encode()) > LABEL_VALUE_BYTES_MAX:
        raise SettingError(
            f"must be at most {LABEL_VALUE_BYTES_MAX} bytes, not {len(text.encode())}"
        )
    return text


def _duration(value: object) -> float:
    if value == 0 and not isinstance(value, bool):
        return 0.0
    if not isinstance(value, str):
        raise SettingError(
            f'must be a string such as "200ms", "5s", "2m" or "1h", not {shorten(value)}'
        )
    return duration.parse(value)


def _stale_after(value: object) -> float:
    seconds = _duration(value)
    if seconds < datacenters.STALE_AFTER_MIN:
        raise SettingError(
            f"must be at least {datacenters.STALE_AFTER_MIN:g}s, or a healthy datacenter would be "
            f"stale between two answers, not {shorten(value)}"
        )
    return seconds


def _whole(low: int, high: int) -> Callable[[object], int]:
    def read(value: object) -> int:
        value = _number(value) if isinstance(value, str) else value
        if type(value) is not int or not low <= value <= high:
            raise SettingError(f"must be a whole number from {low} to {high}, not {shorten(value)}")
        return value

    return read


def _size(value: object) -> int:
    """Read a number of bytes, or a text such as 512MiB."""
    value = _number(value) if isinstance(value, str) else value
    found = _SIZE.fullmatch(value) if isinstance(value, str) else None
    size = int(found[1]) * _UNITS[found[2]] if found else value
    if type(size) is not int or not _UNITS["MiB"] <= size <= NUMBER_MAX:
        raise SettingError(
            f"must be a size of at least 1MiB, such as 512MiB or 2GiB, not {shorten(value)}"
        )
    return size


def _table(value: object) -> None:
    """Reject a value in place of a table, whose keys are read one by one."""
    raise SettingError(f"must be a table, not {shorten(value)}")


def _read(reader: Callable[[object], object]) -> Callable[[object], object]:
    def read(value: object) -> object:
        try:
            return reader(value)
        except ValueError as error:
            raise SettingError(str(error)) from None

    return read


def _one_of(words: Sequence[str], **aliases: str) -> Callable[[object], str]:
    def read(value: object) -> str:
        word = value.strip().lower() if isinstance(value, str) else ""
        word = aliases.get(word, word)
        if word not in words:
            raise SettingError(f"must be one of {', '.join(words)}, not {shorten(value)}")
        return word

    return read


def _listed(text: str) -> object:
    return [part.strip() for part in text.split(",") if part.strip()]


def as_toml(text: str) -> object:
    """Return the value that a text has in TOML; the text itself if it has none."""
    try:
        return toml_files.parse(f"value = {text}", "--set")["value"]
    except TextFileError:
        return text


def _number(text: str) -> object:
    text = text.strip()
    return int(text) if text.isascii() and text.isdigit() and len(text) < 16 else text


def _worded(text: str) -> object:
    word = text.strip().lower()
    if word in ("true", "1", "yes", "on"):
        return True
    return False if word in ("false", "0", "no", "off") else text


@dataclass(frozen=True, slots=True)
class Key:
    """A configuration key: `read` parses a TOML value, `from_text` converts plain text to one."""

    read: Callable[[object], Any]
    from_text: Callable[[str], object] = str


KEYS: Mapping[str, Key] = {
    "node": Key(_name),
    "cluster": Key(_name),
    "datacenter": Key(datacenter),
    "bind": Key(_bind),
    "advertise": Key(_reachable),
    "join": Key(_list(_join_entry, "HOST:PORT", limits.NODES_MAX, "addresses"), _listed),
    "socket": Key(_socket_path),
    "socket_mode": Key(_mode),
    "socket_group": Key(_group),
    "state_dir": Key(_directory),
    "leave_on_stop": Key(_flag, _worded),
    "insecure": Key(_flag, _worded),
    "key_file": Key(_file),
    "log_level": Key(_one_of(LOG_LEVELS, warn="warning")),
    "log_format": Key(_one_of(LOG_FORMATS)),
    "policy.verify_ports": Key(_flag, _worded),
    "policy.operators": Key(_read(policy.who), _listed),
    "policy.maintainers": Key(_read(policy.who), _listed),
    "policy.register": Key(_read(policy.grants)),
    "policy.broadcast": Key(_read(policy.grants)),
    "policy.listen": Key(_read(policy.grants)),
    "policy.check_networks": Key(_read(policy.networks), _listed),
    "history.rows": Key(_whole(EVENTS_LEAST, HISTORY_ROWS_MAX)),
    "history.days": Key(_whole(1, HISTORY_DAYS_MAX)),
    "limits.reported_nodes": Key(_whole(1, limits.NODES_MAX)),
    "limits.node_entries": Key(_whole(1_000, limits.ENTRIES_PER_NODE_MAX)),
    "limits.node_bytes": Key(_size),
    "limits.memory": Key(_size),
    "limits.node_messages": Key(_whole(100, 1_000_000)),
    "remote.stale_after": Key(_stale_after),
    "remote.hide_after": Key(_duration),
    "remote.failover": Key(_list(datacenter, "names", limits.REMOTES_MAX, "names"), _listed),
    "gateway.listen": Key(_fixed_listen),
    "gateway.key_file": Key(_file),
    "gateway.export": Key(_patterns(_service_pattern), _listed),
    "gateway.export_topics": Key(_patterns(_pattern), _listed),
    REMOTES: Key(_remotes, as_toml),
    "http.listen": Key(_listen),
    "http.token_file": Key(_optional_file),
    "http.read_token_file": Key(_optional_file),
    "http.tls_listen": Key(_optional_listen),
    "http.tls_cert_file": Key(_optional_file),
    "http.tls_key_file": Key(_optional_file),
    "http.write": Key(_flag, _worded),
    "http.hosts": Key(_domains, _listed),
    "http.datacenter": Key(_name),
    "http.max_stale": Key(_duration),
    "dns.listen": Key(_listen),
    "dns.domains": Key(_some(_domains), _listed),
    "dns.ttl": Key(_duration),
    "dns.max_stale": Key(_duration),
    "dns.allow": Key(_read(policy.networks), _listed),
    "dns.node_targets": Key(_flag, _worded),
    "dns.a_record_limit": Key(_whole(0, A_RECORD_LIMIT_MAX)),
    "xds.listen": Key(_listen),
    "xds.allow": Key(_read(policy.networks), _listed),
    "xds.max_stale": Key(_duration),
    "xds.eject": Key(_flag, _worded),
    "containers.listen": Key(_listen),
    "containers.engine": Key(engine_socket),
    **{table: Key(_table) for table in TABLES},
    **{f"timing.{each.name}": Key(_duration) for each in fields(Timing)},
}
LABEL = Key(_label)  # for each `labels.NAME`
REMOTE_KEYS: Mapping[str, Key] = {  # for each `gateway.remote.NAME`
    "addresses": Key(_some(_endpoints(datacenters.ADDRESSES_MAX, 65_535)), _listed),
    "key_file": Key(_file),
}


def key_of(name: str) -> Key | None:
    """Return the key with this dotted name, or None."""
    if name.startswith("labels."):
        return LABEL if is_name(name.removeprefix("labels.")) else None
    if name.startswith(f"{REMOTES}."):
        remote, _, key = name.removeprefix(f"{REMOTES}.").partition(".")
        return REMOTE_KEYS.get(key) if _DOMAIN_LABEL.fullmatch(remote) else None
    return KEYS.get(name)

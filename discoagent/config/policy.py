"""The table `[policy]`, and the parsers of its values.

    [policy]
    verify_ports = true
    operators = ["alice", "@admin"]
    maintainers = ["discoagent-door"]
    register = { "web*" = ["www-data", "@deploy"], "db" = ["postgres"], "*" = ["*"] }
    check_networks = ["10.0.0.0/8"]
    broadcast = { "ops:*" = [] }
    listen = { "user:*" = ["www-data"] }

A user is a name or a uid, a group begins with `@`, and `*` means everyone. In `register` the first
pattern that matches the name of the service decides; without a match everyone may register it.
`broadcast` and `listen` do the same for topics, which match whole and in their case.

The doors ignore case and read `TAG.NAME`. So a pattern also guards the other spellings of its
names, and the names that end with one of them. These further matches can only refuse.
"""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from fnmatch import fnmatchcase
from ipaddress import ip_network
from itertools import takewhile

EVERYBODY = "*"
DOOR_USER = "discoagent-door"
TOPIC_TABLES = ("broadcast", "listen")  # named as their operations
WILDCARD_PATTERNS_MAX = 10_000  # `fnmatch` keeps them compiled, each in two cases
Grants = tuple[tuple[str, tuple[str, ...]], ...]
WHO_RULE = 'a list of users, of groups as "@staff", or "*"'
NETWORKS_RULE = 'a list of networks such as "10.0.0.0/8"'

_WILDCARD = re.compile(r"[*?]|\[!?\]?[^\]]*\]")
_RFC_2782 = re.compile(r"_(.+)\._[^.]*")  # `_NAME._tcp` and `_NAME._TAG`
_OF_CONSUL = re.compile(r"(.*_.*)-[0-9a-f]{12}")  # as `consul/names.py` maps `env=prod.db`


@dataclass(frozen=True, slots=True)
class Policy:
    """The permissions on this node. `register` has the patterns in order, with their users."""

    register: Grants = ()
    operators: tuple[str, ...] = ()
    verify_ports: bool = False
    check_networks: tuple[str, ...] = ()
    maintainers: tuple[str, ...] = (DOOR_USER,)  # the HTTP door does this for root alone
    broadcast: Grants = ()
    listen: Grants = ()

    def topic_grant(self, table: str, topic: str) -> tuple[str, tuple[str, ...]] | None:
        """Return the pattern for a topic in one of TOPIC_TABLES, and its users; None: everyone."""
        grants: Grants = getattr(self, table)
        return next((it for it in grants if _matches(topic, it[0])), None)

    def grant(self, service: str) -> tuple[str, tuple[str, ...]] | None:
        """Return the pattern for a service and its users; None if everyone may register it."""
        return next((it for it in self.register if _matches(service, it[0])), None)

    def listed(self, service: str) -> tuple[str, ...]:
        """Return the users of a name that the table has letter for letter; else none."""
        return next((users for glob, users in self.register if glob == service), ())

    def further_grants(self, service: str) -> Iterator[tuple[str, str, tuple[str, ...]]]:
        """Yield each guarded name in whose answers a service can be, its pattern and its users."""
        folded = service.lower()
        # A bare `*` would refuse a permitted `web.eu` for its end, and no pattern behind it counts.
        counting = takewhile(lambda it: it[0].strip("*"), self.register)
        # This spares a large table a match of each pattern against each end of a name.
        near = [it for it in counting if all(part in folded for part in _letters(it[0].lower()))]
        for name in (service, *_other_readings(service)):
            earlier: list[str] = []
            for glob, users in near:
                if _matches(name, glob) or _matches(name.lower(), glob.lower()):
                    spelled = _spelled(name, glob)
                    # An earlier pattern is an exception only if it matches in that case, too.
                    if not any(_matches(spelled, it) for it in earlier):
                        yield spelled, glob, users
                    earlier.append(glob)


def srv_service(name: str) -> str | None:
    """Return the service that a name stands for in the form of RFC 2782, if it has that form."""
    found = _RFC_2782.fullmatch(name)
    return found[1] if found else None


def _other_readings(service: str) -> Iterator[str]:
    """Yield the other services for which DNS can take a name."""
    if srv := srv_service(service):
        yield srv
    mapped = _OF_CONSUL.fullmatch(service.lower())
    for name in (service, mapped[1] if mapped else ""):
        while name := name.partition(".")[2]:
            yield name


def _letters(glob: str) -> list[str]:
    """Return the parts of a pattern between its wildcards."""
    return _WILDCARD.split(glob)


def _spelled(name: str, glob: str) -> str:
    """Return a name in the case of a pattern that matches it in some case."""
    spelled, at = name, 0
    for part in _letters(glob):
        if (found := name.lower().find(part.lower(), at)) >= 0:
            at = found + len(part)
            spelled = spelled[:found] + part + spelled[at:]
    return spelled


def _has_wildcard(glob: str) -> bool:
    return "*" in glob or "?" in glob or "[" in glob


def _matches(service: str, glob: str) -> bool:
    return fnmatchcase(service, glob) if _has_wildcard(glob) else service == glob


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
    wildcards = [glob for glob, _ in read if _has_wildcard(glob)]
    if len(wildcards) > WILDCARD_PATTERNS_MAX:
        raise ValueError(f"must have at most {WILDCARD_PATTERNS_MAX} patterns with wildcards")
    for glob in wildcards:
        for each in (glob, glob.lower()):
            fnmatchcase("", each)  # compiles it here, so that no registration stalls the event loop
    return tuple(read)


def networks(value: object) -> tuple[str, ...]:
    """Parse a list of networks. Raises ValueError."""
    try:
        if isinstance(value, list | tuple) and all(isinstance(each, str) for each in value):
            return tuple(value) if all(map(ip_network, value)) else ()
    except ValueError:
        pass
    raise ValueError(f"must be {NETWORKS_RULE}, not {value!r}")

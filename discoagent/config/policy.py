"""The table `[policy]`, and the parsers of its values.

    [policy]
    verify_ports = true
    operators = ["alice", "@admin"]
    maintainers = ["discoagent-door"]
    register = { "web*" = ["www-data", "@deploy"], "db" = ["postgres"], "*" = ["*"] }
    check_networks = ["10.0.0.0/8"]

A user is a name or a uid, a group begins with `@`, and `*` means everyone. In `register` the first
pattern that matches the name of the service decides; without a match everyone may register it.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from fnmatch import fnmatchcase
from ipaddress import ip_network

EVERYBODY = "*"
DOOR_USER = "discoagent-door"
WILDCARD_PATTERNS_MAX = 10_000  # fewer than `fnmatch` keeps compiled
Grants = tuple[tuple[str, tuple[str, ...]], ...]
WHO_RULE = 'a list of users, of groups as "@staff", or "*"'
NETWORKS_RULE = 'a list of networks such as "10.0.0.0/8"'


@dataclass(frozen=True, slots=True)
class Policy:
    """The permissions on this node. `register` has the patterns in order, with their users."""

    register: Grants = ()
    operators: tuple[str, ...] = ()
    verify_ports: bool = False
    check_networks: tuple[str, ...] = ()
    maintainers: tuple[str, ...] = (DOOR_USER,)  # the HTTP door does this for root alone

    def grant(self, service: str) -> tuple[str, tuple[str, ...]] | None:
        """Return the pattern for a service and its users; None if everyone may register it."""
        return next((it for it in self.register if _matches(service, it[0])), None)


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
        fnmatchcase("", glob)  # compiles it here, so that no registration stalls the event loop
    return tuple(read)


def networks(value: object) -> tuple[str, ...]:
    """Parse a list of networks. Raises ValueError."""
    try:
        if isinstance(value, list | tuple) and all(isinstance(each, str) for each in value):
            return tuple(value) if all(map(ip_network, value)) else ()
    except ValueError:
        pass
    raise ValueError(f"must be {NETWORKS_RULE}, not {value!r}")

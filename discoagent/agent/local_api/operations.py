"""The operations of the local API: a value class for the arguments of each, and validation. Pure.

`manual/local-api.md` specifies them. An argument is required if its value class has no default.
"""

from collections.abc import Callable, Mapping
from enum import Enum
from typing import Any, NamedTuple

from discoagent import __version__
from discoagent.api import check_rules, extras, rules
from discoagent.api.protocol import (
    DOOR_TROUBLE_BYTES_MAX,
    DOOR_TROUBLES_MAX,
    EMPTY_VALUES,
    WATCH_CREDIT_MAX,
)
from discoagent.api.rules import LifetimeRequest, MetaName, Target
from discoagent.api.token import Token, read
from discoagent.config.settings import DOORS
from discoagent.core.limits import NODES_MAX, NUMBER_MAX
from discoagent.errors import InvalidRequest, shorten
from discoagent.model import filters
from discoagent.model.check import Check as HealthCheck
from discoagent.model.filters import Filter


class Keep(Enum):
    """The value of an absent argument of `update`, where nil has a meaning of its own."""

    KEEP = 0


KEEP = Keep.KEEP


class HelloCall(NamedTuple):
    """Get the identity of the agent."""


class ListCall(NamedTuple):
    """List instances."""

    services: tuple[str, ...] = ()
    tags: tuple[str, ...] = ()
    node: str | None = None
    usable: bool = False
    filter: Filter | None = None
    wait_ms: int = 0
    dc: str | None = None
    failover: bool = False
    any_case: bool = False


class GetCall(NamedTuple):
    """Get one instance."""

    id: Target
    wait_ms: int = 0
    dc: str | None = None


class ServicesCall(NamedTuple):
    """List the services, with counts by state."""

    wait_ms: int = 0
    dc: str | None = None


class DatacentersCall(NamedTuple):
    """List the datacenters."""

    wait_ms: int = 0


class MembersCall(NamedTuple):
    """List the nodes."""

    wait_ms: int = 0


class StatusCall(NamedTuple):
    """Get the status of the agent."""

    ready_ms: int = 0


class PingCall(NamedTuple):
    """Check that the agent answers."""


class RegisterCall(NamedTuple):
    """Register an instance on this node."""

    service: str
    port: int | None = None
    address: str | None = None
    id: str | None = None
    tags: tuple[str, ...] = ()
    meta: Mapping[str, str] = {}
    lifetime: LifetimeRequest = LifetimeRequest("process")
    replace: bool = False
    wrapper: int | None = None
    checks: tuple[HealthCheck, ...] = ()
    verify: bool = False
    dry_run: bool = False
    ref: tuple[int, int] | None = None
    registered_ms: int | None = None
    updated_ms: int | None = None
    shared: bool = False
    keep_checks: bool = False
    display_name: str | None = None
    weights: Mapping[str, int] | None = None
    tagged_addresses: Mapping[str, list[Any]] | None = None
    tag_override: bool = False
    retry: bool = False


class UpdateCall(NamedTuple):
    """Change the given fields of an instance."""

    id: Target
    port: int | Keep | None = KEEP
    address: str | Keep = KEEP
    tags: tuple[str, ...] | Keep = KEEP
    tag: tuple[str, ...] = ()
    untag: tuple[str, ...] = ()
    meta: Mapping[str, str] | Keep = KEEP
    set: Mapping[str, str] = {}
    unset: tuple[str, ...] = ()
    checks: tuple[HealthCheck, ...] | Keep = KEEP
    weight: int | Keep = KEEP
    owner: bytes | None = None


class RenewCall(NamedTuple):
    """Extend a lease to its whole duration."""

    id: Target
    owner: bytes | None = None


class TtlCall(NamedTuple):
    """Report the state of an instance's `ttl` check."""

    id: Target
    word: str
    note: str = ""
    check: str | None = None
    owner: bytes | None = None


class AddCheckCall(NamedTuple):
    """Add a check to an instance, or replace the one with its id."""

    id: Target
    check: HealthCheck


class RemoveCheckCall(NamedTuple):
    """Remove the check with this id from an instance."""

    id: Target
    check: str


class ChecksCall(NamedTuple):
    """List the instances of this node that have checks, with their last results."""


class MaintCall(NamedTuple):
    """Set or end maintenance for an instance, or for all of this node."""

    on: bool
    id: Target | None = None
    reason: str | None = None
    for_ms: int | None = None
    node_only: bool = False


class NodeChecksCall(NamedTuple):
    """Ask for the checks of this node."""


class AddNodeCheckCall(NamedTuple):
    """Add a check to this node, or replace the one with its id."""

    check: HealthCheck


class RemoveNodeCheckCall(NamedTuple):
    """Remove the check of this node with this id."""

    check: str


class NodeTtlCall(NamedTuple):
    """Report the state of a `ttl` check of this node."""

    word: str
    note: str = ""
    check: str | None = None


class DrainCall(NamedTuple):
    """Begin or end the draining of an instance, or of all of this node."""

    id: Target | None = None
    on: bool = True
    owner: bytes | None = None


class ReloadCall(NamedTuple):
    """Reload configuration and service files, or only return the differences."""

    dry_run: bool = False


class DeregisterCall(NamedTuple):
    """Deregister an instance. Its wrapper may report how the process ended."""

    id: Target
    cause: str | None = None
    own: bool = False
    owner: bytes | None = None


class WatchCall(NamedTuple):
    """Get the current entries, or the changes since a token, and then every change."""

    services: tuple[str, ...] | None = ()
    topics: tuple[str, ...] | None = None
    wait_ms: int = 0
    caught_up: bool = False
    token: Token | None = None
    seen: int = 0
    kept: bool = False
    filter: Filter | None = None
    dc: str | None = None
    resumed: bool = False
    any_case: bool = False


class SeenCall(NamedTuple):
    """Wait until so many nodes (None: all) have all changes that this node has made so far."""

    nodes: int | None = None
    wait_ms: int = 0


class ConvergedCall(NamedTuple):
    """Wait until all nodes have the same registrations as this one."""

    wait_ms: int = 0


class CancelCall(NamedTuple):
    """End a watch or a listener."""

    watch: int


class MoreCall(NamedTuple):
    """Permit a watch or a listener to send more batches."""

    watch: int
    batches: int


class LogLevelCall(NamedTuple):
    """Get the log level; set it first if one is given."""

    level: str | None = None


class MonitorCall(NamedTuple):
    """Follow the log."""

    level: str = "info"


class SettingsCall(NamedTuple):
    """Get the current configuration."""


class ExamineCall(NamedTuple):
    """Diagnose problems in the setup."""


class DoorTroublesCall(NamedTuple):
    """Replace the troubles that this connection has reported: each is a text and a remedy."""

    door: str
    troubles: tuple[tuple[str, str], ...]


class WhyCall(NamedTuple):
    """Get the evidence for the state of a node."""

    node: str


class AtCall(NamedTuple):
    """List the instances at an earlier time, with the arguments of `ListCall`."""

    ms: int
    list: ListCall


class HistoryCall(NamedTuple):
    """Get past events, of one instance, a service or all, within the last `since_ms` if given.

    `last`: only those since the instance's latest registration.
    """

    id: Target | None = None
    since_ms: int | None = None
    last: bool = False
    wait_ms: int = 0
    service: str | None = None


class ForgetCall(NamedTuple):
    """Forget a node on all agents."""

    node: str


class KeysCall(NamedTuple):
    """List the cluster keys of all nodes."""


class ChangeKeysCall(NamedTuple):
    """Install a cluster key on all nodes, use it, or remove it."""

    action: str
    key: str
    force: bool = False


class JoinCall(NamedTuple):
    """Contact these nodes."""

    addresses: tuple[str, ...]
    wait_ms: int = 2_000


class LeaveCall(NamedTuple):
    """Leave the cluster, and stop the agent."""


class PresenceCall(NamedTuple):
    """List the metas of a topic, or of one of its keys."""

    topic: str
    wait_ms: int = 0
    dc: str | None = None
    key: str | None = None


class TopicsCall(NamedTuple):
    """List the topics, with counts of their keys and metas; an empty `only` means all."""

    wait_ms: int = 0
    dc: str | None = None
    only: tuple[str, ...] = ()


class TrackCall(NamedTuple):
    """Add a meta to a key on this node; with `id`, repeat the registration of that meta."""

    topic: str
    key: str
    meta: Mapping[str, Any] = {}
    lifetime: LifetimeRequest = LifetimeRequest("process")
    wrapper: int | None = None
    id: tuple[int, int] | None = None
    ref: tuple[int, int] | None = None
    registered_ms: int | None = None
    updated_ms: int | None = None


class RetrackCall(NamedTuple):
    """Replace a meta (None: leave it unchanged), and renew its lease."""

    topic: str
    id: MetaName
    meta: Mapping[str, Any] | None = None


class UntrackCall(NamedTuple):
    """Remove a meta. Its wrapper may report how the process ended."""

    topic: str
    id: MetaName
    cause: str | None = None


class BroadcastCall(NamedTuple):
    """Send a message to all listeners of a topic."""

    topic: str
    event: str
    payload: Mapping[str, Any] = {}
    via: str | None = None


class ListenCall(NamedTuple):
    """Get the messages of these topics from now on, or from the pause by an incarnation."""

    topics: tuple[str, ...]
    resume: int | None = None


class MultiplexCall(NamedTuple):
    """Open a stream for many idle topics; `kind` is `watch` or `listen`."""

    kind: str


class SubscribeCall(NamedTuple):
    """Add topics to a multiplexed stream, from now on, or as in `WatchCall` and `ListenCall`."""

    stream: int
    topics: tuple[str, ...]
    token: Token | None = None
    resume: int | None = None


class UnsubscribeCall(NamedTuple):
    """Remove topics from a multiplexed stream."""

    stream: int
    topics: tuple[str, ...]


def _stream_number(value: Any, field: str) -> int:
    """Validate the number of a request, or the negative one of a stream that the agent opened."""
    return rules.integer(value, field, -NUMBER_MAX, NUMBER_MAX)


def _filter(value: Any, field: str) -> Filter:
    if type(value) is not str:
        raise InvalidRequest(f"{field}: must be a text, not {shorten(value)}", field=field)
    return filters.parse(value)


def _nodes(value: Any, field: str) -> int:
    return rules.integer(value, field, 1, NODES_MAX, "a number of nodes")


def _batches(value: Any, field: str) -> int:
    return rules.integer(value, field, 1, WATCH_CREDIT_MAX)


def _token(value: Any, _: str) -> Token:
    return read(value)


def _troubles(value: Any, field: str) -> tuple[tuple[str, str], ...]:
    pairs = rules.several(value, field, "pairs")
    if len(pairs) > DOOR_TROUBLES_MAX or any(type(it) is not list or len(it) != 2 for it in pairs):
        rules.refuse(field, f"at most {DOOR_TROUBLES_MAX} pairs [text, remedy]", value)
    most = DOOR_TROUBLE_BYTES_MAX
    return tuple(
        (rules.text(text, field, most), "" if remedy == "" else rules.text(remedy, field, most))
        for text, remedy in pairs
    )


class Operation:
    """The value class of an operation, and the validation of each argument."""

    __slots__ = ("arguments", "call", "empty_by_default", "required")

    def __init__(self, call: Callable[..., Any], arguments: Mapping[str, rules.Check]) -> None:
        self.call = call
        self.arguments = arguments
        fields = getattr(call, "_fields", ("ms",))  # `at` uses a function
        defaults = getattr(call, "_field_defaults", {})
        self.required = frozenset(fields) - defaults.keys()
        self.empty_by_default = {name for name, it in defaults.items() if it in ((), {})}


_WAIT: Mapping[str, rules.Check] = {"wait_ms": rules.wait_ms}
_DC: Mapping[str, rules.Check] = {"dc": rules.or_none(rules.name)}
_ID: Mapping[str, rules.Check] = {"id": rules.target}
_OWNER: Mapping[str, rules.Check] = {"owner": rules.or_none(rules.owner)}
_META: Mapping[str, rules.Check] = {"topic": rules.topic, "id": rules.meta_name}
_LIST: Mapping[str, rules.Check] = {
    "services": lambda value, field: () if value is None else rules.names(value, field),
    "tags": lambda value, field: () if value is None else rules.tags(value, field),
    "node": rules.or_none(rules.name),
    "usable": rules.flag,
    "filter": rules.or_none(_filter),
    **_WAIT,
}


def _at(ms: int, **arguments: Any) -> AtCall:
    return AtCall(ms, ListCall(**arguments))


OPERATIONS: Mapping[str, Operation] = {
    "hello": Operation(HelloCall, {}),
    "list": Operation(ListCall, {**_LIST, **_DC, "failover": rules.flag, "any_case": rules.flag}),
    "at": Operation(_at, {"ms": rules.number, **_LIST}),
    "history": Operation(
        HistoryCall,
        {
            "id": rules.or_none(rules.target),
            "since_ms": rules.or_none(rules.number),
            "last": rules.flag,
            "service": rules.or_none(rules.name),
            **_WAIT,
        },
    ),
    "get": Operation(GetCall, {**_ID, **_WAIT, **_DC}),
    "services": Operation(ServicesCall, {**_WAIT, **_DC}),
    "datacenters": Operation(DatacentersCall, _WAIT),
    "members": Operation(MembersCall, _WAIT),
    "status": Operation(StatusCall, {"ready_ms": rules.wait_ms}),
    "ping": Operation(PingCall, {}),
    "presence": Operation(
        PresenceCall, {"topic": rules.topic, "key": rules.or_none(rules.topic), **_WAIT, **_DC}
    ),
    "topics": Operation(TopicsCall, {"only": rules.topics, **_WAIT, **_DC}),
    "track": Operation(
        TrackCall,
        {
            "topic": rules.topic,
            "key": rules.topic,
            "meta": rules.json_meta,
            "lifetime": rules.lifetime,
            "wrapper": rules.or_none(rules.pid),
            "id": rules.or_none(rules.meta_id),
            "ref": rules.or_none(rules.ref),
            "registered_ms": rules.or_none(rules.number),
            "updated_ms": rules.or_none(rules.number),
        },
    ),
    "retrack": Operation(RetrackCall, {**_META, "meta": rules.json_meta}),
    "untrack": Operation(UntrackCall, {**_META, "cause": rules.or_none(rules.exit_cause)}),
    "register": Operation(
        RegisterCall,
        {
            "service": rules.name,
            "port": rules.port,
            "address": rules.or_none(rules.address),
            "id": rules.or_none(rules.name),
            "tags": rules.tags,
            "meta": rules.meta,
            "lifetime": rules.lifetime,
            "replace": rules.flag,
            "wrapper": rules.or_none(rules.pid),
            "checks": check_rules.read_each,
            "verify": rules.flag,
            "dry_run": rules.flag,
            "ref": rules.or_none(rules.ref),
            "registered_ms": rules.or_none(rules.number),
            "updated_ms": rules.or_none(rules.number),
            "shared": rules.flag,
            "keep_checks": rules.flag,
            **extras.READERS,
            "retry": rules.flag,
        },
    ),
    "update": Operation(
        UpdateCall,
        {
            **_ID,
            "port": rules.port,
            "address": rules.address,
            "tags": rules.tags,
            "tag": rules.tags,
            "untag": rules.tags,
            "meta": rules.meta,
            "set": rules.meta,
            "unset": rules.names,
            "checks": check_rules.read,
            "weight": extras.weight,
            **_OWNER,
        },
    ),
    "renew": Operation(RenewCall, {**_ID, **_OWNER}),
    "ttl": Operation(
        TtlCall,
        {
            **_ID,
            "word": check_rules.word,
            "note": check_rules.note,
            "check": rules.or_none(check_rules.check_id),
            **_OWNER,
        },
    ),
    "add-check": Operation(AddCheckCall, {**_ID, "check": check_rules.read_named}),
    "remove-check": Operation(RemoveCheckCall, {**_ID, "check": check_rules.check_id}),
    "checks": Operation(ChecksCall, {}),
    "maint": Operation(
        MaintCall,
        {
            "on": rules.flag,
            "id": rules.or_none(rules.target),
            "reason": rules.or_none(rules.line),
            "for_ms": rules.or_none(rules.ttl_ms),
            "node_only": rules.flag,
        },
    ),
    "node-checks": Operation(NodeChecksCall, {}),
    "add-node-check": Operation(AddNodeCheckCall, {"check": check_rules.of_node}),
    "remove-node-check": Operation(RemoveNodeCheckCall, {"check": check_rules.check_id}),
    "node-ttl": Operation(
        NodeTtlCall,
        {
            "word": check_rules.word,
            "note": check_rules.note,
            "check": rules.or_none(check_rules.check_id),
        },
    ),
    "drain": Operation(DrainCall, {"id": rules.or_none(rules.target), "on": rules.flag, **_OWNER}),
    "reload": Operation(ReloadCall, {"dry_run": rules.flag}),
    "deregister": Operation(
        DeregisterCall,
        {**_ID, "cause": rules.or_none(rules.exit_cause), "own": rules.flag, **_OWNER},
    ),
    "watch": Operation(
        WatchCall,
        {
            "services": rules.or_none(rules.names),
            "topics": rules.or_none(rules.topics),
            "caught_up": rules.flag,
            "token": rules.or_none(_token),
            "seen": rules.number,
            "kept": rules.flag,
            "resumed": rules.flag,
            "any_case": rules.flag,
            **_DC,
            "filter": rules.or_none(_filter),
            **_WAIT,
        },
    ),
    "broadcast": Operation(
        BroadcastCall,
        {
            "topic": rules.topic,
            "event": rules.event,
            "payload": rules.payload,
            "via": rules.or_none(rules.topic),
        },
    ),
    "listen": Operation(
        ListenCall, {"topics": rules.some_topics, "resume": rules.or_none(rules.number)}
    ),
    "multiplex": Operation(MultiplexCall, {"kind": rules.one_of(("watch", "listen"))}),
    "subscribe": Operation(
        SubscribeCall,
        {
            "stream": rules.number,
            "topics": rules.some_topics,
            "token": rules.or_none(_token),
            "resume": rules.or_none(rules.number),
        },
    ),
    "unsubscribe": Operation(
        UnsubscribeCall, {"stream": rules.number, "topics": rules.some_topics}
    ),
    "seen": Operation(SeenCall, {"nodes": rules.or_none(_nodes), **_WAIT}),
    "converged": Operation(ConvergedCall, _WAIT),
    "cancel": Operation(CancelCall, {"watch": _stream_number}),
    "more": Operation(MoreCall, {"watch": _stream_number, "batches": _batches}),
    "log-level": Operation(LogLevelCall, {"level": rules.or_none(rules.log_level)}),
    "monitor": Operation(MonitorCall, {"level": rules.log_level}),
    "examine": Operation(ExamineCall, {}),
    "door-troubles": Operation(
        DoorTroublesCall, {"door": rules.one_of(DOORS), "troubles": _troubles}
    ),
    "settings": Operation(SettingsCall, {}),
    "why": Operation(WhyCall, {"node": rules.name}),
    "forget": Operation(ForgetCall, {"node": rules.name}),
    "keys": Operation(KeysCall, {}),
    "change-keys": Operation(
        ChangeKeysCall, {"action": rules.key_action, "key": rules.line, "force": rules.flag}
    ),
    "join": Operation(JoinCall, {"addresses": rules.addresses, **_WAIT}),
    "leave": Operation(LeaveCall, {}),
}


def parse_call(operation: str, arguments: Mapping[Any, Any]) -> Any:
    """Validate all arguments. Raises InvalidRequest, which names the field and its limit."""
    known = OPERATIONS.get(operation)
    if known is None:
        raise InvalidRequest(
            f"operation: this agent (version {__version__}) has no {shorten(operation)}; it has "
            f"{', '.join(OPERATIONS)}",
            field="operation",
        )
    values = {}
    for name, value in arguments.items():
        check = known.arguments.get(name)
        if check is None:
            raise _unknown_argument(operation, known, name)
        try:
            values[name] = check(value, name)
        except InvalidRequest:  # only now, because nil has its own meaning for some arguments
            if value == [] and name in ("meta", "tagged_addresses"):  # PHP has no other empty map
                values[name] = check({}, name)
            elif not (name in known.empty_by_default and value in EMPTY_VALUES):
                raise
    if not values.keys() >= known.required:
        first = min(known.required - values.keys())
        raise InvalidRequest(f"{first}: is required by {operation}", field=first)
    return known.call(**values)


def _unknown_argument(operation: str, known: Operation, name: object) -> InvalidRequest:
    takes = ", ".join(known.arguments) or "no arguments"
    return InvalidRequest(
        f"{shorten(name)}: is not an argument of {operation}, which takes {takes}",
        field=name if isinstance(name, str) else "arguments",
    )

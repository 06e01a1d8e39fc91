"""Consul's definitions of services and checks in our terms, from HTTP and from files. Pure.

Values that Consul takes and that are beyond our limits, such as a timeout of an hour, are brought
within them, with a warning at most.
"""

import re
from collections.abc import Iterable
from typing import Any, NamedTuple

from discoagent.api import check_rules, rules
from discoagent.consul import addresses, names
from discoagent.consul.fields import Fields, is_empty
from discoagent.errors import InvalidRequest, shorten
from discoagent.model.check import CRITICAL, WORDS, Check
from discoagent.system.escapes import one_line, shortened

LISTED_CHECKS_MAX = 4 * check_rules.CHECKS_MAX  # in one definition, where ids may repeat
SERVICE_KEYS = frozenset(
    {
        *("name", "id", "tags", "address", "port", "meta", "check", "checks"),
        *("weights", "taggedaddresses", "enabletagoverride"),
    }
)
CHECK_KEYS = frozenset(
    {
        *("checkid", "id", "name", "notes", "serviceid", "status", "interval", "timeout"),
        *("successbeforepassing", "failuresbeforecritical", "deregistercriticalserviceafter"),
        *("ttl", "tcp", "http", "method", "header", "body", "grpc", "grpcusetls"),
        *("tlsservername", "tlsskipverify"),
    }
)
EXEC_KEYS = CHECK_KEYS | {"args", "scriptargs"}
# Consul's own values, in seconds.
INTERVAL, SHORTEST_INTERVAL, TIMEOUT, EXEC_TIMEOUT = 10.0, 1.0, 10.0, 30.0
GRACE = 60.0  # the least `DeregisterCriticalServiceAfter`
FRAMING = frozenset({"connection", "content-length", "transfer-encoding"})  # the agent sets them

_CONTROL_IN_NOTES = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f]")


class ServiceDefinition(NamedTuple):
    """A service. From `port` to `tag_override` the fields are arguments of `Disco.register`."""

    service: str
    id: str
    port: int | None
    address: str | None
    tags: tuple[str, ...]
    meta: dict[str, str]
    checks: tuple[Check, ...]
    display_name: str
    """Always set: by it the door knows that the instance has no checks but its own."""
    weights: dict[str, int] | None
    tagged_addresses: dict[str, tuple[str, int | None]]
    tag_override: bool
    warnings: list[str]
    """For the log: the values that have no effect, because they are invalid."""

    @property
    def service_id(self) -> str:
        """The id as Consul's clients know it."""
        return self.meta.get(names.ID, self.id)


class CheckDefinition(NamedTuple):
    """A check that is defined by itself. `service_id` is Consul's; None: a check of the node."""

    check: Check
    service_id: str | None
    warnings: list[str]


def read_service(
    value: object, *, allow_exec: bool, added_keys: Iterable[str] = ()
) -> ServiceDefinition:
    """Read the definition of a service. Raises InvalidRequest, which names the field.

    `added_keys` are those that the caller will add to the meta.
    """
    fields = Fields(value, SERVICE_KEYS, "service")
    if not (name := fields.text("Name")):
        raise InvalidRequest("Name: must be given", field="body")
    rules.line(name, "Name")
    given = fields.text("ID") or name
    service, instance = names.service_name(name), names.instance_id(given)
    tags = fields.get("Tags") or []
    if isinstance(tags, list):
        tags = [it for it in tags if it not in ("", None)]  # of a list with a comma at its end
    originals = {} if instance == given else rules.meta({names.ID: given}, "ID")
    address = fields.text("Address")
    host = addresses.read_host(address, "Address") if address else None
    if host and host != address:
        originals[names.ADDRESS] = address
    texts = fields.get("Meta") or {}
    if isinstance(texts, dict):
        names.check_key_count(texts, {*originals, *added_keys}, "Meta")
        texts = {key: "" if it is None else it for key, it in texts.items()}
    meta = rules.meta(texts, "Meta") | originals
    warnings: list[str] = []
    tagged_addresses = _tagged_addresses(fields.get("TaggedAddresses"), meta, warnings)
    return ServiceDefinition(
        service=service,
        id=instance,
        port=rules.port(fields.get("Port"), "Port"),
        address=host,
        tags=rules.tags(tags, "Tags"),
        meta=meta,
        checks=_checks_of(fields, name, given, warnings, allow_exec=allow_exec),
        display_name=name,
        weights=_weights(fields.get("Weights")),
        tagged_addresses=tagged_addresses,
        tag_override=fields.get("EnableTagOverride") is True,
        warnings=warnings,
    )


def read_check(value: object, *, allow_exec: bool) -> CheckDefinition:
    """Read the definition of a check. Raises InvalidRequest, which names the field."""
    fields = Fields(value, EXEC_KEYS if allow_exec else CHECK_KEYS, "check")
    name = fields.text("Name")
    if not (given := _given_id(fields) or name):
        raise InvalidRequest("Name: must be given", field="body")
    warnings: list[str] = []
    check = _check(fields, given, name, warnings)
    if service_id := fields.text("ServiceID"):
        return CheckDefinition(check, service_id, warnings)
    return CheckDefinition(check._replace(deregister_after_ms=None), None, warnings)


def read_status(value: object) -> str:
    """Return the state of a check: passing, warning or critical. Raises InvalidRequest."""
    state = str(value).strip().lower()
    if state not in WORDS.values():
        rules.refuse("Status", "passing, warning or critical", value)
    return state


def _weights(value: object) -> dict[str, int] | None:
    if is_empty(value):
        return None
    fields = Fields(value, ("passing", "warning"), "Weights")
    weights = {
        name: rules.integer(fields.count(name), "Weights", least, 65_535, f"a weight for {name}")
        for name, least in (("passing", 1), ("warning", 0))
    }
    return None if set(weights.values()) == {1} else weights


def _tagged_addresses(
    value: object, meta: dict[str, str], warnings: list[str]
) -> dict[str, tuple[str, int | None]]:
    """Return the host and the port under each name, and add the originals of URLs to `meta`."""
    if value is None:
        return {}
    if not isinstance(value, dict):
        warnings.append(f"TaggedAddresses: must be an object, not {shorten(value)}")
        return {}
    found = {}
    for name, each in value.items():
        what = f"TaggedAddresses: {shorten(name)}"
        try:
            fields = Fields(each, ("address", "port"), what)
            port = rules.port(fields.get("Port"), what)
            rules.name(name, what)
            host = addresses.read_host(address := fields.text("Address"), what)
            if host != address:
                addresses.carry_tagged(meta, name, address, what)
            found[name] = host, port
        except InvalidRequest as error:
            warnings.append(error.message)
    return found


def _checks_of(
    service: Fields, name: str, service_id: str, warnings: list[str], *, allow_exec: bool
) -> tuple[Check, ...]:
    """Return the checks within a service. Of two with the same id the last one counts."""
    values = [*service.objects("Check"), *service.objects("Checks")]
    if len(values) > LISTED_CHECKS_MAX:  # before the work of parsing them
        rules.refuse("Checks", f"at most {check_rules.CHECKS_MAX}", len(values))
    checks = {}
    for number, value in enumerate(values, 1):
        fields = Fields(value, EXEC_KEYS if allow_exec else CHECK_KEYS, "Check")
        default = f"service:{service_id}" + (f":{number}" if len(values) > 1 else "")
        check = _check(fields, _given_id(fields) or default, f"Service '{name}' check", warnings)
        checks[check.id] = check
    return check_rules.together(tuple(checks.values()), "Checks")


def _given_id(fields: Fields) -> str:
    return fields.text("CheckID") or fields.text("ID")


def _check(fields: Fields, given_id: str, default_name: str, warnings: list[str]) -> Check:
    initial = CRITICAL
    try:
        initial = read_status(fields.get("Status") or initial)
    except InvalidRequest as error:
        warnings.append(error.message)
    name = one_line(str(fields.get("Name") or default_name), check_rules.LABEL_BYTES_MAX)
    notes = _CONTROL_IN_NOTES.sub(" ", str(fields.get("Notes") or ""))
    after = fields.seconds("DeregisterCriticalServiceAfter")
    after_ms = min(round(max(after, GRACE) * 1000), check_rules.DEREGISTER_AFTER_MS_MAX)
    check = _probe(fields)._replace(
        id=names.check_id(given_id),
        name=name or None,
        notes=shortened(notes, check_rules.NOTES_BYTES_MAX) or None,
        initial=initial,
        deregister_after_ms=after_ms if after else None,
    )
    return check_rules.read_one(check.packed(), "Check")


def _probe(fields: Fields) -> Check:
    """Return what a check asks, and how often."""
    if ttl := fields.seconds("TTL"):
        return Check.ttl(_within(ttl, check_rules.INTERVAL_MS_MIN, check_rules.INTERVAL_MS_MAX))
    command = fields.get("Args") or fields.get("ScriptArgs")
    interval = fields.seconds("Interval") or INTERVAL
    if interval * 1000 < check_rules.INTERVAL_MS_MIN:
        interval = SHORTEST_INTERVAL
    timeout = fields.seconds("Timeout") or (EXEC_TIMEOUT if command else TIMEOUT)
    timing: dict[str, Any] = {
        "interval": _within(interval, check_rules.INTERVAL_MS_MIN, check_rules.INTERVAL_MS_MAX),
        "timeout": _within(timeout, check_rules.TIMEOUT_MS_MIN, check_rules.TIMEOUT_MS_MAX),
        "rise": fields.count("SuccessBeforePassing") or 1,
        "fall": fields.count("FailuresBeforeCritical") or 1,
    }
    if url := fields.text("HTTP"):
        method = fields.text("Method").strip().upper() or "GET"
        header, body = _header(fields.get("Header") or {}), fields.text("Body")
        return Check.http(url, method=method, header=header, body=body, **timing, **_tls(fields))
    if target := fields.text("TCP"):
        return Check.tcp(target, **timing)
    if target := fields.text("GRPC"):
        tls = {"tls": True, **_tls(fields)} if fields.flag("GRPCUseTLS") else {}
        return Check.grpc(target, **timing, **tls)
    if command is None:
        raise InvalidRequest("Check: must have TTL, HTTP, TCP or GRPC", field="Check")
    if not isinstance(command, list):  # without the value, which may have a secret
        raise InvalidRequest('Args: must be a list of words such as ["ls", "/"]', field="Args")
    return Check.exec(command, **timing)


def _tls(fields: Fields) -> dict[str, Any]:
    name, skip = fields.text("TLSServerName"), fields.flag("TLSSkipVerify")
    return {"tls_server_name": name or None, "tls_skip_verify": skip}


def _header(value: object) -> dict[str, Any]:
    if not isinstance(value, dict):  # without the value, which may be a secret
        raise InvalidRequest('Header: must be an object such as {"X-Key": ["k"]}', field="Header")
    return {name: it for name, it in value.items() if it and name.lower() not in FRAMING}


def _within(seconds: float, least_ms: int, most_ms: int) -> float:
    return min(max(seconds, least_ms / 1000), most_ms / 1000)

"""Consul's registrations, read into discoagent's terms. Pure."""

import hashlib
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple

from discoagent.api import rules
from discoagent.doors.http.body import folded
from discoagent.doors.http.consul.shapes import CHECK_ID, DEREGISTER, ID, WORDS, seconds
from discoagent.errors import InvalidRequest, shorten
from discoagent.model.check import Check
from discoagent.model.instance import Instance

GRACE_SECONDS = 60.0  # until a critical instance ends; clients may set more, as in Consul

_FOREIGN = re.compile(r"[^A-Za-z0-9._-]", re.ASCII)


class ConsulRegistration(NamedTuple):
    """A registration as Consul's clients send it, in discoagent's terms. Times in seconds."""

    service: str
    id: str
    port: int | None
    address: str | None
    tags: list[str]
    meta: dict[str, str]
    ttl: float | None
    checks: list[Check]
    status: str
    """The state that the client reports for its TTL check; empty: none."""


SERVICE_FIELDS = {"name", "id", "tags", "address", "port", "meta", "check", "checks", "weights"}
CHECK_FIELDS = {
    "checkid", "id", "name", "notes", "ttl", "http", "tcp", "interval", "timeout", "status",
    "method", "successbeforepassing", "failuresbeforecritical", "deregistercriticalserviceafter",
    "tlsservername", "tlsskipverify",
}  # fmt: skip
WITHOUT_EFFECT = {
    "enabletagoverride", "taggedaddresses", "namespace", "partition", "locality", "serviceid",
    "failuresbeforewarning", "outputmaxsize",
}  # fmt: skip


def instance_id(text: str) -> str:
    """Return a valid instance id for an id of Consul, which may have any characters."""
    plain = _FOREIGN.sub("_", text)
    if plain == text and len(text) <= 128:
        return text
    return f"{plain[:100]}-{hashlib.sha256(text.encode(errors='replace')).hexdigest()[:12]}"


def read_registration(value: object) -> ConsulRegistration:
    """Read the body of a registration. Raises InvalidRequest, which names the field."""
    fields = _folded(value, SERVICE_FIELDS, "service")
    if not (name := _text(fields, "name", "Name")):
        raise InvalidRequest("Name: must be given", field="body")
    rules.name(name, "Name")
    weights, equal = fields.get("weights"), {"passing": 1, "warning": 1}
    if weights is not None and _folded(weights, set(equal), "Weights") != equal:
        raise InvalidRequest("Weights: are not supported", field="Weights")
    given = _text(fields, "id", "ID") or name
    listed = fields.get("checks") or []
    if not isinstance(listed, list):
        raise InvalidRequest("Checks: must be a list", field="Checks")
    tables = [
        _folded(each, CHECK_FIELDS, "Check") for each in [fields.get("check"), *listed] if each
    ]
    ttls = [seconds(each["ttl"], "TTL") for each in tables if each.get("ttl")]
    ends = [
        max(after, GRACE_SECONDS)
        for each in tables
        if (text := each.get("deregistercriticalserviceafter"))
        and (after := seconds(text, "DeregisterCriticalServiceAfter"))
    ]
    tags = fields.get("tags") or []
    if isinstance(tags, list):
        tags = [it for it in tags if it != ""]  # of a list with a comma at its end
    meta = fields.get("meta") or {}
    if not isinstance(meta, dict):
        raise InvalidRequest("Meta: must be a map of texts", field="Meta")
    own = {ID: given} if instance_id(given) != given else {}
    own |= {CHECK_ID: reported} if (reported := _reported_id(tables, given)) else {}
    own |= {DEREGISTER: f"{min(ends):.15g}s"} if ends else {}
    return ConsulRegistration(
        service=name,
        id=instance_id(given),
        port=fields.get("port") or None,
        address=_text(fields, "address", "Address") or None,
        tags=tags,
        meta={**meta, **own},
        ttl=max(ttls) + min(ends, default=GRACE_SECONDS) if ttls else None,
        checks=[_check_of(each) for each in tables],
        status=next((_first_status(each["status"]) for each in tables if each.get("status")), ""),
    )


def _first_status(value: object) -> str:
    """Return the first state of a check. An unknown word sets none, as in all releases."""
    try:
        return read_status(value)
    except InvalidRequest:
        return ""


def read_status(value: object) -> str:
    """Return the state that a client reports, one of WORDS. Raises InvalidRequest."""
    word = str(value).strip().lower()
    if word not in WORDS:
        rules.refuse("Status", "passing, warning or critical", value)
    return word


def _folded(value: object, known: set[str], what: str) -> dict[str, Any]:
    """Return an object with its keys in lower case. Raises InvalidRequest for an unknown key.

    Unknown keys with an empty value are ignored, because clients in Go send some of them.
    """
    if not isinstance(value, dict):
        raise InvalidRequest(f"{what}: must be a JSON object, not {shorten(value)}", field=what)
    found = {}
    for key, each in value.items():
        if folded(key) in known:
            found[folded(key)] = each
        elif each and folded(key) not in WITHOUT_EFFECT:
            shown = key if len(key) <= 60 else shorten(key)
            raise InvalidRequest(f"{shown}: is not supported", field=key)
    return found


def _text(fields: Mapping[str, Any], key: str, name: str) -> str:
    value = fields.get(key) or ""
    if not isinstance(value, str):
        raise InvalidRequest(f"{name}: must be a text, not {shorten(value)}", field=name)
    return value


def _reported_id(checks: list[dict[str, Any]], service: str) -> str:
    """Return the id of the check with a TTL, or of the first one; empty: the default of Consul."""
    at = next((at for at, each in enumerate(checks) if each.get("ttl")), 0)
    named = checks and (_text(checks[at], "checkid", "CheckID") or _text(checks[at], "id", "ID"))
    return named or (f"service:{service}:{at + 1}" if len(checks) > 1 else "")


def _check_of(fields: Mapping[str, Any]) -> Check:
    if fields.get("ttl"):
        return Check.ttl(seconds(fields["ttl"], "TTL"))
    if _text(fields, "method", "Method").strip().upper() not in ("", "GET"):
        raise InvalidRequest("Method: only GET is supported", field="Method")
    options: dict[str, Any] = {
        "interval": seconds(fields.get("interval") or "10s", "Interval"),
        "timeout": seconds(fields.get("timeout") or "10s", "Timeout"),
        "rise": _count(fields, "successbeforepassing") + 1,
        "fall": _count(fields, "failuresbeforecritical") + 1,
    }
    if http := _text(fields, "http", "HTTP"):
        options["tls_server_name"] = _text(fields, "tlsservername", "TLSServerName") or None
        return Check.http(http, tls_skip_verify=fields.get("tlsskipverify") or False, **options)
    if tcp := _text(fields, "tcp", "TCP"):
        return Check.tcp(tcp, **options)
    raise InvalidRequest("Check: must have TTL, HTTP or TCP", field="Check")


def _count(fields: Mapping[str, Any], key: str) -> int:
    value = fields.get(key) or 0
    if type(value) is not int or value < 0:
        raise InvalidRequest(f"{key}: must be a whole number, not {shorten(value)}", field=key)
    return value


def critical_with_end(instances: Iterable[Instance]) -> Iterator[tuple[Instance, float]]:
    """Yield the critical instances with a `DeregisterCriticalServiceAfter`, and its seconds.

    An instance whose checks have never passed is critical for Consul's clients, too. The client of
    a TTL check has the time of its lease for its first report.
    """
    for it in instances:
        if it.state in ("critical", "pending") and DEREGISTER in it.meta:
            try:
                after = seconds(it.meta[DEREGISTER], DEREGISTER)
            except InvalidRequest:  # another program has set this key
                continue
            first = (it.lifetime.ttl_ms or 0) / 1000 if it.state == "pending" else 0.0
            yield it, max(after, first)

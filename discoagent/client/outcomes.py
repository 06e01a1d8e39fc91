"""What has become of the instances of a service, for `why` and `services --all`. Pure."""

from collections.abc import Collection, Iterable, Sequence
from datetime import datetime, timedelta

from discoagent.model.check import reason_of
from discoagent.model.instance import DRAINING, MAINT, Event, Instance, JsonView
from discoagent.model.results import KnownService, Outcome, ServiceSummary
from discoagent.system.escapes import printable

RECENT = timedelta(hours=1)  # for which an end is shown
ENDED = "ended"
NODE_DOWN = "node-down"
FAILED_CAUSES = frozenset({"lease-expired", "check-expired", NODE_DOWN})
CLEAN_EXITS = frozenset(f"exit:{it}" for it in ("0", "130", "143", "SIGTERM", "SIGINT", "SIGHUP"))
_ORDER = {MAINT: 1, DRAINING: 1, ENDED: 2, "passing": 3}  # after the failures; 0 for the others


def masked_reasons(instance: Instance) -> list[str]:
    """Return what would keep an instance unhealthy if the mode in its `reason` ended."""
    if instance.state not in (MAINT, DRAINING):
        return []
    found = []
    if instance.paused and (instance.own_maint or instance.node_maint):
        found.append(instance.paused["reason"] or "paused")
    for whose, checks in (("", instance.checks), ("node check ", instance.node_checks)):
        found += [
            f"{whose}{it.get('id', it['kind'])}: {reason_of(it) or 'it fails'}"
            for it in checks
            if it["state"] == "critical" or (it["state"] != "passing" and reason_of(it))
        ]
    return found


def outcomes(
    present: Iterable[Instance], ends: Iterable[Event], down: Collection[str], now: datetime
) -> list[Outcome]:
    """Return the present and the recently ended instances: failures first, and then the latest.

    An end is recent for an hour, and while its node is `down`. If the service has no instance, the
    hour counts back from its last end.
    """
    found = {it.name: _of_present(it) for it in present}
    removals = [(it, datetime.fromisoformat(it.seen_at or it.at)) for it in ends]
    since = (now if found else max((at for _, at in removals), default=now)) - RECENT
    for event, at in removals:
        assert event.before is not None
        if at >= since or (event.cause == NODE_DOWN and event.before.node in down):
            found[event.before.name] = _of_ended(event, event.before)
    latest = sorted(found.values(), key=lambda it: it["at"], reverse=True)
    return sorted(latest, key=lambda it: (not it["failed"], _ORDER.get(it["state"], 0)))


def _of_present(it: Instance) -> Outcome:
    checks: Sequence[JsonView] = (*it.checks, *it.node_checks)
    return {
        "service": it.service,
        "id": it.id,
        "node": it.node,
        "state": it.state,
        "failed": any(check["state"] == "critical" for check in checks),
        "reason": "; ".join(filter(None, (it.reason, *masked_reasons(it)))) or None,
        "at": it.updated_at,
    }


def _of_ended(event: Event, last: Instance) -> Outcome:
    cause = event.cause or "unknown"
    return {
        "service": last.service,
        "id": last.id,
        "node": last.node,
        "state": "ended",
        "failed": cause in FAILED_CAUSES or (cause.startswith("exit") and cause not in CLEAN_EXITS),
        "reason": cause,
        "at": event.at,
    }


def known_services(present: Iterable[ServiceSummary], ends: Iterable[Event]) -> list[KnownService]:
    """Return the services with instances, and the others of which `ends` has the last removal."""
    found: dict[str, KnownService] = {it["service"]: {**it, "ended": None} for it in present}
    for event in ends:
        assert event.before is not None
        if (name := event.before.service) not in found:
            found[name] = {
                "service": name,
                "total": 0,
                "usable": 0,
                "states": {},
                "ended": {"at": event.at, "cause": event.cause or "unknown"},
            }
    return [found[it] for it in sorted(found)]


def unusable_text(instances: Iterable[Instance]) -> str:
    """Return the reason of an unusable instance in brackets, a paused one first; or nothing."""
    unusable = [it for it in instances if not it.usable]
    if not unusable:
        return ""
    first = min(unusable, key=lambda it: (it.paused is None, it.name))
    reasons = "; ".join((first.reason or first.state, *masked_reasons(first)))
    return f" ({first.name}: {printable(reasons)})"

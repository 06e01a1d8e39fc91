"""What users read of other datacenters: their list, errors, and the doctor's findings. Pure."""

from collections.abc import Collection, Iterator
from typing import Any

from discoagent.agent.findings import Finding, State
from discoagent.core.entry import Kind
from discoagent.core.peer import NEVER
from discoagent.datacenters.directory import Listed
from discoagent.datacenters.federation import Federation
from discoagent.datacenters.importer import Poll
from discoagent.datacenters.view import Condition, View
from discoagent.errors import DatacenterUnreachable, DiscoError, InvalidRequest
from discoagent.mesh.wan_faults import remedy_for

NO_GATEWAY = "no gateway of this datacenter answers"
NAMED_MAX = 20


def answering(federation: Federation, now: float) -> dict[str, Poll]:
    """Return the gateways of this mesh that have answered lately."""
    horizon = now - federation.importer.terms.stale_after
    return {node: it for (_, node), it in federation.importer.polls.items() if it.heard > horizon}


def datacenters(federation: Federation, now: float) -> list[dict[str, Any]]:
    """Return the rows of `discoctl datacenters` for the other datacenters, the nearest first."""
    rows = []
    for it in _listed(federation, now):
        state = _state(it, federation, now)
        rows.append(
            {
                "name": it.name,
                "state": state,
                "rtt_ms": None if it.round_trip is None else round(it.round_trip * 1000, 3),
                "heard_ms": None if it.heard == NEVER else round((now - it.heard) * 1000),
                "gateways": it.answering if state == "reachable" else 0,
                "error": it.error or None,
            }
        )
    return sorted(rows, key=lambda row: row["state"] == "unreachable")


def _listed(federation: Federation, now: float) -> list[Listed]:
    listed = federation.directory.listed()
    if answering(federation, now):
        return listed
    return [it._replace(answering=0, error=NO_GATEWAY) for it in listed]


def _state(it: Listed, federation: Federation, now: float) -> str:
    terms, age = federation.importer.terms, now - it.heard
    if age < terms.stale_after:
        return "reachable"
    return "stale" if age <= terms.hide_after else "unreachable"


def error_of(view: View, federation: Federation, now: float) -> DiscoError:
    """Return the error for a view that cannot be read."""
    dc, kind, name = view.key
    condition = view.condition(now)
    if condition is Condition.LIMIT:
        what = name or ("all services" if kind is Kind.SERVICE else "all topics")
        where = "this agent's limits.memory" if view.failed(now) else "the limits of the gateways"
        advice = "" if name else "; ask for single names"
        text = f"dc: the view of {what} in {dc} does not fit into {where}{advice}"
        return InvalidRequest(text, kind="limit", field="dc")
    if condition is Condition.UNKNOWN:
        return InvalidRequest(_unknown(dc, federation, now), kind="unknown-datacenter", field="dc")
    if federation.is_fetching(view, now):
        return DatacenterUnreachable(
            f"the entries of datacenter {dc} are still being fetched: try again, or allow a longer "
            "timeout"
        )
    reason, _ = why_outdated(view, federation, now)
    since = "" if view.date == NEVER else f" for {now - view.date:.0f} s"
    return DatacenterUnreachable(f"datacenter {dc} is unreachable{since}: {reason}")


def why_outdated(view: View, federation: Federation, now: float) -> tuple[str, str]:
    """Return why a view is not fresh, and the remedy."""
    dc = view.key.datacenter
    if not answering(federation, now):
        return NO_GATEWAY, "check that the agents of the gateways run, and can be reached"
    if view.in_transfer or view.is_arriving(now):
        return "its entries are still being fetched", "if that lasts, ask for single names"
    if error := next((it.error for it in federation.directory.listed() if it.name == dc), ""):
        return error, remedy_for(error)
    remedy = f"run `discoctl doctor` on the gateways of {dc}, and check whether the WAN is full"
    return "its gateways have no current data yet", remedy


def _unknown(dc: str, federation: Federation, now: float) -> str:
    own = federation.datacenter
    if any(it.datacenter == dc for it in answering(federation, now).values()):
        return (
            f"dc: the gateways of this cluster call it {dc}, but this agent calls it {own}: set "
            f'datacenter = "{dc}" here'
        )
    names = [own, *sorted(it.name for it in federation.directory.listed())]
    more = f" and {len(names) - NAMED_MAX} more" if len(names) > NAMED_MAX else ""
    return f"dc: {dc} is unknown; the datacenters are {', '.join(names[:NAMED_MAX])}{more}"


def findings(
    federation: Federation, gateways: Collection[str], failover: Collection[str], now: float
) -> list[Finding]:
    """Return the findings about these gateways of the mesh, and about the other datacenters."""
    listed = _listed(federation, now)
    if not gateways and not listed:  # the last gateway was retired
        return []
    own = list(_of_gateways(federation.datacenter, gateways, answering(federation, now)))
    others = [_of_remote(it, _state(it, federation, now)) for it in listed]
    if listed and (unknown := sorted(set(failover) - {it.name for it in listed})):
        text = f"remote.failover has {', '.join(unknown)}, which no gateway reads"
        others.append(Finding("datacenters", State.WARNING, text, "add a [[gateway.remote]]"))
    return own + others


def _of_gateways(own: str, gateways: Collection[str], polls: dict[str, Poll]) -> Iterator[Finding]:
    def found(state: State, text: str, advice: str = "") -> Finding:
        return Finding("gateways", state, text, advice)

    silent = ", ".join(sorted(set(gateways) - polls.keys()))
    names = {node: it.datacenter for node, it in polls.items() if it.datacenter != own}
    if not polls:
        yield found(State.PROBLEM, NO_GATEWAY, f"start the agent on {silent or 'a gateway'}")
    elif silent:
        yield found(State.WARNING, f"no answer from {silent}", f"see `discoctl why` for {silent}")
    elif len(polls) == 1:
        text = f"{next(iter(polls))} is the only gateway: without it no datacenter can be read"
        yield found(State.WARNING, text, "give a second agent the same [gateway]")
    elif not names and len({it.exports for it in polls.values()}) == 1:
        yield found(State.OK, f"{', '.join(polls)} answer")
    if names:
        differing = ", ".join(f"{node} has {name}" for node, name in names.items())
        text = f"the gateways differ from this agent in `datacenter`, which is {own}: {differing}"
        yield found(State.PROBLEM, text, "set the same `datacenter` on all agents of the cluster")
    if len({it.exports for it in polls.values()}) > 1:
        text = f"{', '.join(polls)} differ in their exports: some depend on a single gateway"
        yield found(State.WARNING, text, "give them the same `export` and `export_topics`")


def _of_remote(it: Listed, state: str) -> Finding:
    subject, advice = f"datacenter {it.name}", remedy_for(it.error)
    if state != "reachable":
        return Finding(subject, State.PROBLEM, f"{state}: {it.error or 'no answer'}", advice)
    if it.error:
        return Finding(subject, State.WARNING, it.error, advice)
    if it.addresses == 1:
        text = "it is read through a single gateway"
        return Finding(subject, State.WARNING, text, "add a second one to its `addresses`")
    took = f" in {it.round_trip * 1000:.1f} ms" if it.round_trip is not None else ""
    return Finding(subject, State.OK, f"{it.answering} gateways answer{took}")

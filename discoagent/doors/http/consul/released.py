"""Registrations in the form of the releases up to 0.2.0, whose checks have no ids.

There the meta has the id of the one check that clients see, and the time after which the door ends
a critical instance. Doors of those releases made such instances, and their agents take no others.
"""

import asyncio
import time
from collections.abc import Iterable, Iterator, Mapping

from discoagent.client.calls import CheckReport
from discoagent.consul import names
from discoagent.consul.definitions import ServiceDefinition
from discoagent.doors.follower import Follower
from discoagent.doors.http.consul.own_index import OwnIndex
from discoagent.doors.http.registrations import ROOT, Registrar
from discoagent.errors import DiscoError, InvalidRequest, NoInstance
from discoagent.model import duration
from discoagent.model.check import COMMON, CRITICAL, PASSING, PENDING, WARNING, worst
from discoagent.model.instance import Instance
from discoagent.system.troubles import Troubles

VERSIONS = ("0.1.", "0.2.")
LOOK_SECONDS = 1.0  # between two looks for instances that have been critical for too long
REPORTS: Mapping[str, CheckReport] = {PASSING: "pass", WARNING: "warn", CRITICAL: "fail"}


def is_released(version: object) -> bool:
    """Return whether an agent of this version lacks named checks."""
    return str(version).startswith(VERSIONS)


def check_id_in_meta(wanted: ServiceDefinition) -> dict[str, str]:
    """Return the meta by which a released door finds the check for reports, also after a rollback.

    That is the first with a TTL, else the first of all.
    """
    first = min(wanted.checks, key=lambda it: it.kind != "ttl", default=None)
    if first is None or first.id in {None, f"service:{wanted.service_id}"}:
        return {}
    return {names.CHECK_ID: str(first.id)}


async def register(
    follower: Follower, registrar: Registrar, requester: str, wanted: ServiceDefinition
) -> None:
    """Register a service with a released agent. Raises InvalidRequest for what that lacks."""
    if wanted.display_name != wanted.service:
        raise InvalidRequest("Name: may have only A-Z a-z 0-9 . _ -", field="Name")
    if wanted.weights is not None:
        raise InvalidRequest("Weights: are not supported", field="Weights")
    meta = wanted.meta | check_id_in_meta(wanted)
    if ends := [it.deregister_after_ms for it in wanted.checks if it.deregister_after_ms]:
        meta[names.DEREGISTER] = f"{min(ends) / 1000:.15g}s"  # those doors read no exponent
    await registrar.register(
        requester,
        wanted.service,
        wanted.id,
        port=wanted.port,
        address=wanted.address,
        tags=wanted.tags,
        meta=meta,
        ttl=None,
        checks=[it._replace(**dict.fromkeys(COMMON)) for it in wanted.checks],  # type: ignore[arg-type]
    )
    first = next((it.initial for it in wanted.checks if it.kind == "ttl"), None) or CRITICAL
    if first != CRITICAL:
        await registrar.change(
            requester, wanted.service, wanted.id, lambda it: follower.disco.ttl(it, REPORTS[first])
        )


async def end_critical(follower: Follower, registrar: Registrar, index: OwnIndex) -> None:
    """Deregister the instances that are critical for the time in their meta, until cancelled."""
    since: dict[str, float] = {}
    refused = Troubles("requests")
    while True:
        now = time.monotonic()
        due = list(_critical(index.with_deadline_in_meta()))
        since = {it.name: since.get(it.name, now) for it, _ in due}
        for it, after in due:
            shown = follower.instance(it.service, it.id, it.node)
            # It may have recovered during the previous call, or while the agent is away.
            if now - since[it.name] >= after and shown == it and not follower.stale_ms:
                try:
                    await registrar.deregister(ROOT, it.service, it.id)
                except NoInstance:
                    pass
                except DiscoError as error:
                    text = f"cannot end {it.name}, which is critical for too long: {error.message}"
                    refused.report(it.name, text, "use `discoctl deregister`")
        await asyncio.sleep(LOOK_SECONDS)


def _critical(instances: Iterable[Instance]) -> Iterator[tuple[Instance, float]]:
    """Yield the instances with a failing check, each with the seconds for which it may fail.

    A check that has never passed is critical for Consul's clients, too. The client of a TTL check
    has the time of its lease for its first report. A check of the node does not count.
    """
    for it in instances:
        state = worst(it.checks)
        if state in {CRITICAL, PENDING} and it.state in {CRITICAL, PENDING}:  # no maintenance
            try:
                after = duration.parse(it.meta[names.DEREGISTER])
            except (KeyError, ValueError):  # another program has changed this key
                continue
            first = (it.lifetime.ttl_ms or 0) / 1000 if state == PENDING else 0.0
            yield it, max(after, first)

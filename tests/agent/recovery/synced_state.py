"""The part of an agent's state that survives a power cut, or the loss of its database."""

from dataclasses import replace

from discoagent.core.entry import Kind
from discoagent.model.check import of
from discoagent.model.instance import HEALTHY

# These cause no sync: see `fsync_rules.py`.
UNSYNCED = ("leases", "reports_due", "deregistrations_due", "last_results")


def synced_part(state, wall_ms):
    """Keep static instances, leases, maintenance and the node's checks, without their results."""
    unsynced = {
        key
        for key, it in state.bodies.items()
        if key[0] is not Kind.SERVICE or it.lifetime.kind == "process"
    }
    tables = {
        name: {key: it for key, it in getattr(state, name).items() if key not in unsynced}
        for name in ("bodies", "owners", "private_options", "given_addresses", "maint_ends")
    }
    tables["bodies"] = {key: _requested(it) for key, it in tables["bodies"].items()}
    checks = {key: it._replace(held=of(it.held)) for key, it in state.node_checks.items()}
    dropped = {name: {} for name in UNSYNCED} | {"tombstones": set(), "peers": set()}
    # The start, the drain and the end of a process cause no sync, so its id may seem absent or not.
    maintained = {
        name: (it.mode, None if name.key in unsynced else it.drained_owner)
        for name, it in state.maintained.items()
        if it.own_process is None and not it.is_over(wall_ms)
    }
    return replace(state, **tables, **dropped, node_checks=checks, maintained=maintained)


def _requested(body):
    return body._replace(checks=tuple(map(of, body.checks)), state="", updated_ms=0, node=HEALTHY)

"""Registrations that no agent has confirmed yet, for `require=False` and presence servers.

A draft is validated as the agent would, so that bad input raises at once. Its row is provisional:
it has no node and no ref.
"""

import os
from copy import deepcopy
from dataclasses import replace
from time import time

from discoagent.api import check_rules, extras, rules
from discoagent.client.registration.held import NO_INCARNATION, HeldRegistration, Stage
from discoagent.client.registration.meta_ids import new_meta_id
from discoagent.client.session import Call
from discoagent.client.specs import LifetimeSpec, MetaSpec, Spec
from discoagent.errors import DiscoError
from discoagent.model.instance import Body, Lifetime, Owner, pack_owner
from discoagent.model.presence import MetaBody
from discoagent.model.rows import ID, PRESENCE, Row

NO_REF = (0, 0)


def draft_or_error(spec: LifetimeSpec, *, hold: bool) -> HeldRegistration | DiscoError:
    """Return a draft, or the error if `spec` is invalid."""
    try:
        spec, row = _drafted(spec)
    except DiscoError as error:
        return error
    return HeldRegistration(spec, row, NO_INCARNATION, 0.0, Stage.DRAFT, hold=hold)


def amend(held: HeldRegistration, call: Call[Row]) -> None:
    """Apply `update` or `retrack` to a draft. Raises for other calls: they need the agent."""
    spec, said = held.spec, call.arguments
    if isinstance(spec, MetaSpec) and "meta" in said:
        spec = replace(spec, meta=said["meta"])
    elif isinstance(spec, Spec) and call.operation == "update":
        untag = rules.tags(said.get("untag", ()), "untag")
        unset = rules.names(said.get("unset", ()), "unset")
        tags = rules.tags(said.get("tags", spec.tags), "tags")
        meta = rules.meta(said.get("meta", spec.meta), "meta")
        spec = replace(
            spec.changed(call),
            id=held.row[ID],  # another port leaves the id as it is
            port=said.get("port", spec.port),
            tags=rules.changed_tags(tags, rules.tags(said.get("tag", ()), "tag"), untag),
            meta=rules.changed_meta(meta, rules.meta(said.get("set", {}), "set"), unset),
        )
        if "weight" in said:
            spec = replace(spec, weights=extras.with_passing(spec.weights, said["weight"]))
    else:
        raise held.draft_error()
    held.redraft(*_drafted(spec))


def _as_sent(value: object) -> object:
    """Return a value with plain `str` and `int` instead of subclasses, as the agent gets it."""
    if isinstance(value, dict | frozendict):
        return {key: _as_sent(it) for key, it in value.items()}
    if isinstance(value, list | tuple):
        return [_as_sent(it) for it in value]
    if isinstance(value, str):
        return str.__str__(value)
    return int(value) if rules.is_integer(value) else value


def _drafted(spec: LifetimeSpec) -> tuple[LifetimeSpec, Row]:
    """Return a validated copy that shares no mutable value with the caller, and its row."""
    said = spec.register_call().arguments
    kind, pid, ttl_ms = rules.lifetime(said["lifetime"], "lifetime")
    lifetime = Lifetime.unpacked([kind, ttl_ms or pid or os.getpid()])
    rules.or_none(rules.pid)(spec.wrapper, "wrapper")
    uid = os.geteuid() if hasattr(os, "geteuid") else 0  # Windows has none
    owner = pack_owner(Owner(uid, os.getpid()), None, ())
    now = int(time() * 1000)
    if isinstance(spec, MetaSpec):
        topic, key = rules.topic(spec.topic, "topic"), rules.topic(spec.key, "key")
        name = spec.id or new_meta_id()
        spec = replace(spec, meta=deepcopy(said["meta"]), id=name)
        packed = MetaBody(key, spec.meta, lifetime, now, now, NO_REF).pack()
        return spec, (topic, name, "", "", owner, packed, PRESENCE)
    assert isinstance(spec, Spec)
    service, port = rules.name(spec.name, "service"), rules.port(spec.port, "port")
    default = rules.default_id(service, port, lifetime.pid)
    name = rules.name(default if spec.id is None else spec.id, "id")
    address = "" if spec.address is None else rules.address(spec.address, "address")
    tags, meta = rules.tags(said["tags"], "tags"), rules.meta(said["meta"], "meta")
    check_rules.read(_as_sent(said.get("checks", [])), "checks")
    body = Body(
        address, port, tags, meta, "pending", lifetime, now, now, NO_REF, extras=spec.extras()
    )
    checks = list(spec.checks) if isinstance(spec.checks, list) else spec.checks
    spec = replace(spec, tags=tags, meta=meta, checks=checks, **spec.extras())
    return spec, (service, name, "", "", owner, body.pack())

"""Consul's JSON, made of instances and members. Pure.

The shapes are those of Consul 1.x, as its Go client decodes them: lists and maps are never null,
`ServiceAddress` is always set, and a node has a UUID made of its name.
"""

import uuid
from collections.abc import Mapping

from discoagent.api import rules
from discoagent.client.calls import CheckReport
from discoagent.errors import InvalidRequest
from discoagent.model import duration
from discoagent.model.instance import Instance, Json, Member

PASSING, WARNING, CRITICAL = "passing", "warning", "critical"
STATUS = dict.fromkeys(("passing", "suspect", "restarting"), PASSING) | {"warning": WARNING}
WORDS: Mapping[str, CheckReport] = {PASSING: "pass", WARNING: "warn", CRITICAL: "fail"}
NODES = uuid.UUID("5b5e8a9c-6f0e-4d5a-9f57-3d1f0a6a7f10")  # the namespace of the UUIDs
SHOWN = frozenset({"alive", "suspect", "restarting"})

# Keys of an instance's meta that only this door reads.
ID, CHECK_ID, DEREGISTER = "consul-id", "consul-check-id", "consul-deregister-after"
OWN_KEYS = frozenset({"via", ID, CHECK_ID, DEREGISTER})


def seconds(text: object, field: str) -> float:
    """Read a duration, which must be a text. Raises InvalidRequest."""
    if not isinstance(text, str):
        rules.refuse(field, 'a duration in quotes, such as "10s"', text)
    try:
        return duration.parse(text)
    except ValueError as error:
        raise InvalidRequest(f"{field}: {error}", field=field) from None


# -- answers ---------------------------------------------------------------------------------------


def node_json(name: str, address: str, labels: Mapping[str, str], datacenter: str) -> Json:
    """Return a node; `address` without a port."""
    return {
        "ID": str(uuid.uuid5(NODES, name)),
        "Node": name,
        "Address": address,
        "Datacenter": datacenter,
        "TaggedAddresses": {"lan": address, "wan": address},
        "Meta": dict(labels),
        "CreateIndex": 1,
        "ModifyIndex": 1,
    }


def service_id(instance: Instance) -> str:
    """Return the id of an instance for Consul's clients."""
    return instance.meta.get(ID, instance.id)


def check_id(instance: Instance) -> str:
    """Return the id of an instance's check."""
    return instance.meta.get(CHECK_ID, f"service:{service_id(instance)}")


def status(instance: Instance) -> str:
    """Return the state of an instance as one of Consul's three."""
    return STATUS.get(instance.state, CRITICAL)


def _meta(instance: Instance) -> dict[str, str]:
    return {key: value for key, value in instance.meta.items() if key not in OWN_KEYS}


def service_json(instance: Instance, index: int) -> Json:
    """Return an instance for the agent and health routes."""
    return {
        "ID": service_id(instance),
        "Service": instance.service,
        "Tags": list(instance.tags),
        "Address": instance.address,
        "TaggedAddresses": {},
        "Meta": _meta(instance),
        "Port": instance.port or 0,
        "Weights": {"Passing": 1, "Warning": 1},
        "EnableTagOverride": False,
        "CreateIndex": index,
        "ModifyIndex": index,
    }


def catalog_json(instance: Instance, node: Json, index: int) -> Json:
    """Return an instance for the catalog routes."""
    return {
        **node,
        "NodeMeta": node["Meta"],
        "ServiceKind": "",
        "ServiceID": service_id(instance),
        "ServiceName": instance.service,
        "ServiceTags": list(instance.tags),
        "ServiceAddress": instance.address,
        "ServiceTaggedAddresses": {},
        "ServiceMeta": _meta(instance),
        "ServicePort": instance.port or 0,
        "ServiceWeights": {"Passing": 1, "Warning": 1},
        "ServiceEnableTagOverride": False,
        "CreateIndex": index,
        "ModifyIndex": index,
    }


def node_check(node: str) -> Json:
    """Return the check of a node. It always passes, because nodes that are down are not shown."""
    return _check(node, "serfHealth", "Serf Health Status", PASSING, "Agent alive and reachable")


def service_check(instance: Instance) -> Json:
    """Return one check for an instance, with its overall state."""
    output = instance.reason or instance.state
    name = f"Service '{instance.service}' check"
    return {
        **_check(instance.node, check_id(instance), name, status(instance), output),
        "ServiceID": service_id(instance),
        "ServiceName": instance.service,
        "ServiceTags": list(instance.tags),
    }


def _check(node: str, id: str, name: str, state: str, output: str) -> Json:  # noqa: A002
    return {
        "Node": node,
        "CheckID": id,
        "Name": name,
        "Status": state,
        "Notes": "",
        "Output": output,
        "ServiceID": "",
        "ServiceName": "",
        "ServiceTags": [],
        "Type": "",
        "Definition": {},
        "CreateIndex": 1,
        "ModifyIndex": 1,
    }


def member_json(member: Member, datacenter: str) -> Json:
    """Return a node for the agent's list of members."""
    host, _, port = member.address.rpartition(":")
    states = {"left": 3, "down": 4}
    return {
        "Name": member.node,
        "Addr": host.strip("[]"),
        "Port": int(port),
        "Tags": {**member.labels, "dc": datacenter, "role": "node", "build": member.version},
        "Status": states.get(member.state, 1),
    }

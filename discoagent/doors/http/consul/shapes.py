"""Consul's JSON, made of instances and members. Pure.

The shapes are those of Consul 1.x, as its Go client decodes them: lists and maps are never null,
`ServiceAddress` is always set, and a node has a UUID made of its name.
"""

import uuid
from collections.abc import Mapping

from discoagent.api import rules
from discoagent.consul import addresses
from discoagent.consul.filters import MapOf
from discoagent.consul.names import OWN_KEYS, service_id, shown_name
from discoagent.endpoints import host_of
from discoagent.errors import InvalidRequest
from discoagent.model import duration
from discoagent.model.instance import Instance, Json, Member

PASSING, WARNING, CRITICAL = "passing", "warning", "critical"
NODES = uuid.UUID("5b5e8a9c-6f0e-4d5a-9f57-3d1f0a6a7f10")  # the namespace of the UUIDs
# Those of Consul's members. They mean nothing here, but its client for Java requires them.
GOSSIP_VERSIONS = {"ProtocolMin": 1, "ProtocolMax": 5, "ProtocolCur": 2}
GOSSIP_VERSIONS |= {"DelegateMin": 2, "DelegateMax": 5, "DelegateCur": 4}

_IN_CATALOG = (
    *("ID", "Tags", "Address", "TaggedAddresses"),
    *("Meta", "Port", "Weights", "EnableTagOverride"),
)

# What a filter may select. Keys of Connect and of Consul Enterprise are always empty.
_TEXTS = MapOf(str)
NODE: Json = dict.fromkeys(("ID", "Node", "Address", "Datacenter", "Partition"), str)
NODE |= {"TaggedAddresses": _TEXTS, "Meta": _TEXTS}
SERVICE: Json = dict.fromkeys(("ID", "Service", "Kind", "Address", "Namespace", "Partition"), str)
SERVICE |= {
    "Tags": [str],
    "TaggedAddresses": MapOf({"Address": str, "Port": int}),
    "Meta": _TEXTS,
    "Port": int,
    "Weights": {"Passing": int, "Warning": int},
    "EnableTagOverride": bool,
    "Connect": {"Native": bool},
    "Proxy": {"DestinationServiceName": str, "DestinationServiceID": str},
}
CATALOG: Json = {**NODE, "NodeMeta": _TEXTS, "ServiceName": str}
CATALOG |= {f"Service{key}": SERVICE[key] for key in (*_IN_CATALOG, "Kind", "Connect", "Proxy")}
CHECK: Json = dict.fromkeys(("Node", "CheckID", "Name", "Status", "Notes", "Output", "Type"), str)
CHECK |= {"ServiceID": str, "ServiceName": str, "ServiceTags": [str]}
ENTRY: Json = {"Node": NODE, "Service": SERVICE, "Checks": [CHECK]}


def seconds(text: object, field: str) -> float:
    """Read a duration, which must be a text. Raises InvalidRequest."""
    if not isinstance(text, str):
        rules.refuse(field, 'a duration in quotes, such as "10s"', text)
    try:
        return duration.parse(text)
    except ValueError as error:
        raise InvalidRequest(f"{field}: {error}", field=field) from None


def node_json(
    name: str, address: str, labels: Mapping[str, str], datacenter: str, *, remote: bool = False
) -> Json:
    """Return a node; `address` without a port. A `remote` one may have the name of a local one."""
    return {
        "ID": str(uuid.uuid5(NODES, f"{name}@{datacenter}" if remote else name)),
        "Node": name,
        "Address": address,
        "Datacenter": datacenter,
        "TaggedAddresses": dict.fromkeys(("lan", "wan", *_tags_of_family(address)), address),
        "Meta": dict(labels),
        "CreateIndex": 1,
        "ModifyIndex": 1,
    }


def _tags_of_family(address: str) -> tuple[str, ...]:
    """Return the further tags under which Consul shows an IP address; a host name has none.

    They are `lan_ipv4` and `wan_ipv4`, or `lan_ipv6` and `wan_ipv6`. A registered tagged address
    with one of these names is kept.
    """
    if ":" in address:
        return "lan_ipv6", "wan_ipv6"
    # The last label of a valid host name is no number. This is quicker than parsing the address.
    return ("lan_ipv4", "wan_ipv4") if address.rpartition(".")[2].isdigit() else ()


def service_json(instance: Instance, index: int) -> Json:
    """Return an instance for the agent and health routes."""
    weights = instance.weights or {"passing": 1, "warning": 1}
    address, port = addresses.shown(instance), instance.port or 0
    tags = _tags_of_family(address) if address == instance.address else ()  # a URL has none
    tagged = {tag: {"Address": address, "Port": port} for tag in tags}
    for name, (host, its_port, *_) in instance.tagged_addresses.items():
        shown = addresses.shown_tagged(instance, name, host)
        tagged[name] = {"Address": shown, "Port": its_port or 0}
    return {
        "ID": service_id(instance),
        "Service": shown_name(instance),
        "Tags": instance.tags,
        "Address": address,
        "TaggedAddresses": tagged,
        "Meta": {key: value for key, value in instance.meta.items() if key not in OWN_KEYS},
        "Port": port,
        "Weights": {"Passing": weights["passing"], "Warning": weights["warning"]},
        "EnableTagOverride": instance.tag_override,
        "CreateIndex": index,
        "ModifyIndex": index,
    }


def catalog_json(service: Json, node: Json) -> Json:
    """Return a service and its node as one row, for the catalog routes."""
    return {
        **node,
        "NodeMeta": node["Meta"],
        "ServiceKind": "",
        "ServiceName": service["Service"],
        **{f"Service{key}": service[key] for key in _IN_CATALOG},
        "CreateIndex": service["CreateIndex"],
        "ModifyIndex": service["ModifyIndex"],
    }


def member_json(member: Member, datacenter: str) -> Json:
    """Return a node for the agent's list of members."""
    states = {"left": 3, "down": 4}
    return {
        "Name": member.node,
        "Addr": host_of(member.address),
        "Port": int(member.address.rpartition(":")[2]),
        "Tags": {**member.labels, "dc": datacenter, "role": "node", "build": member.version},
        "Status": states.get(member.state, 1),
        **GOSSIP_VERSIONS,
    }

"""The targets of SRV records with `node_targets`, which are those of Consul. Pure.

A node's address has `HEX.addr.DC` for up to a second after the node has joined, and always if DNS
cannot hold its name.
"""

from collections.abc import Mapping
from typing import NamedTuple

from discoagent.core.names import is_dns_name


class NodeTargets(NamedTuple):
    """The labels of a datacenter, and the names of its nodes by packed IP address."""

    datacenter: str
    nodes: Mapping[bytes, str]

    def name(self, address: bytes, domain: str) -> str:
        """Return the most specific name of an address that DNS can hold."""
        node, plain = self.nodes.get(address), f"{address.hex()}.addr"
        for head in (f"{node}.node", plain) if node else (plain,):
            if is_dns_name(name := f"{head}.{self.datacenter}.{domain}"):
                return name
        return f"{plain}.{domain}"

"""Validation of names: of nodes, services and clusters, of network interfaces, and in DNS."""

import re

from discoagent.core.limits import HOST_BYTES_MAX, NAME_BYTES_MAX

# The names of nodes, services, instances and clusters; and a search for control characters.
is_name = re.compile(rf"[A-Za-z0-9._-]{{1,{NAME_BYTES_MAX}}}").fullmatch
has_control = re.compile(r"[\x00-\x1f\x7f-\x9f]").search

is_interface = re.compile(r"[A-Za-z0-9._-]{1,15}").fullmatch  # the zone of an IPv6 address
is_label = re.compile(r"(?!-)[A-Za-z0-9_-]{1,63}(?<!-)").fullmatch


def is_dns_name(name: str) -> bool:
    """Return whether DNS can hold this name (RFC 1123, and underscores); it may end with a dot."""
    name = name.removesuffix(".")
    return len(name) <= HOST_BYTES_MAX and all(map(is_label, name.split(".")))

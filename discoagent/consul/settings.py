"""The settings in Consul's files that its clients depend on, and what takes their place. Pure."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from discoagent.consul.fields import folded, is_empty
from discoagent.model import duration

_ADD_DOMAIN = "add the domain to `domains` in [dns]"
REPLACEMENTS = {
    "watches": "run each handler with `discoctl watch` or `consul watch`, or for events with "
    "`discoctl listen`",
    "recursors": "let clients ask the host's resolver, and let that forward only Consul's domain",
    "dns_config": "`ttl` in [dns] sets the TTLs, and `a_record_limit` the number of addresses; "
    "DNS also returns instances in the state warning, "
    "so in place of only_passing let the check fail",
    "node_meta": "put its entries into [labels]",
    "domain": _ADD_DOMAIN,
    "alt_domain": _ADD_DOMAIN,
}
# Consul's defaults that are not empty, by folded key. Durations are in seconds.
_DNS_DEFAULTS = {
    "allowstale": True,
    "maxstale": 87_600 * 3_600,
    "udpanswerlimit": 3,
    "recursortimeout": 2,
    "recursorstrategy": "sequential",
    "enableadditionalnodemetatxt": True,
    "refresh": 3_600,  # this and the next two are below `soa`
    "retry": 600,
    "expire": 86_400,
}


def warnings(top: dict[str, Any]) -> Iterator[str]:
    """Yield a warning for each such setting of a file. It has no value, which may be a secret."""
    for name, replacement in REPLACEMENTS.items():
        if not all(_is_default(name, it) for key, it in top.items() if folded(key) == folded(name)):
            yield (
                f"{name}: this setting of Consul has no effect; {replacement}; "
                "see `discoctl manual 'consul#consuls-settings'`"
            )


def _is_default(name: str, value: object) -> bool:
    if name == "dns_config":
        return _has_only_dns_defaults(value)
    if name == "domain" and isinstance(value, str):
        return value.lower() in {"", "consul", "consul."}
    return is_empty(value)


def _has_only_dns_defaults(config: object) -> bool:
    left = [("", config)]
    while left:
        key, value = left.pop()
        if isinstance(value, str):
            with suppress(ValueError):
                value = duration.parse(value)
        if isinstance(value, dict):
            left += value.items()
        elif isinstance(value, list):
            left += [(key, it) for it in value]
        elif value and value != _DNS_DEFAULTS.get(folded(key)):
            return False
    return True

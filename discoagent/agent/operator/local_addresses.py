"""The instances of this node whose address leads every other host to itself."""

import asyncio
from collections.abc import Iterable

from discoagent import endpoints
from discoagent.agent.findings import Finding, State, first_names
from discoagent.core.entry import Entry, Kind
from discoagent.model.instance import Body, body_of

ENTRIES_PER_SLICE = 500
ADVICE = "unless they are meant for this host alone, register them without an address"


async def examine_addresses(advertised: str, entries: Iterable[Entry]) -> list[Finding]:
    """Warn of wildcard and loopback addresses, unless the node itself is on loopback."""
    if endpoints.is_loopback(endpoints.parse(advertised).host):
        return []
    names = []
    for count, entry in enumerate([it for it in entries if it.kind is Kind.SERVICE]):
        if count % ENTRIES_PER_SLICE == 0:
            await asyncio.sleep(0)
        address = Body.unpack(body_of(entry)).address
        if endpoints.is_loopback(address) or endpoints.is_wildcard(address):
            names.append(f"{entry.name}/{entry.id} at {address}")
    text = f"other hosts cannot reach a wildcard or loopback address: {first_names(names)}"
    return [Finding("addresses", State.WARNING, text, ADVICE)] if names else []

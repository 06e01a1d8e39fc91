"""The hosts behind the names of other datacenters, and behind a failover."""

import asyncio
from collections import OrderedDict
from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import partial

from discoagent.core.names import is_dns_name
from discoagent.doors.dns import forms
from discoagent.doors.dns.forms import Elsewhere, Labels
from discoagent.doors.dns.zone import FAILED, NO_HOSTS, Hosts, Zone, canonical, packed
from discoagent.doors.remote import Remotes, Snapshot, is_unknown
from discoagent.errors import DiscoError
from discoagent.model.instance import Instance

IN_USE_MAX = 10_000  # names that are remembered to have had an address
NEAREST = 3  # datacenters in which a failover looks for other spellings of its name


class RemoteNames:
    """Finds names as a `Zone` does, in the agent's answers about other datacenters."""

    def __init__(self, remotes: Remotes, domains: Sequence[str]) -> None:
        self._remotes = remotes
        self._domains = sorted(domains, key=len, reverse=True)
        self._in_use: OrderedDict[Elsewhere, None] = OrderedDict()  # the least recent first
        self._empty = Zone(lambda _: ())

    def in_use(self, names: Iterable[Elsewhere]) -> bool:
        """Return whether instances have had all of these names, which random ones have not."""
        return all(it in self._in_use for it in names)

    async def find(self, name: Elsewhere) -> Hosts | None:
        """Return the hosts behind a name; None if it does not exist, `FAILED` if that is open."""
        dc, labels = name
        services = forms.likely_services(labels)
        try:
            if dc is None:
                hosts = await self._failover(labels)
            elif services is None:
                hosts = self._find(labels, await self._remotes.everything(dc))
            elif services:
                found = await self._remotes.find(dc, services, partial(self._find, labels))
                hosts = self._find(labels, found)
            else:
                return await self._without_instances(dc, labels)
        except DiscoError as error:
            return None if is_unknown(error) else FAILED
        if hosts is not None and not hosts.empty:
            self._in_use[name] = None
            self._in_use.move_to_end(name)
            if len(self._in_use) > IN_USE_MAX:
                self._in_use.popitem(last=False)
        return hosts

    async def _without_instances(self, dc: str, labels: Labels) -> Hosts | None:
        """Find a name that each datacenter has, such as `service`."""
        if all(it.name != dc for it in await self._remotes.datacenters()):
            await self._remotes.everything(dc)  # fails as unknown, unless the gateways are silent
        return self._empty.find(labels)

    async def _failover(self, labels: Labels) -> Hosts | None:
        name = forms.untagged(labels[:-1])
        exact = await self._remotes.guess(None, [name])
        if exact is not None and exact.instances:
            return self._find(labels, exact)
        own, *others = await self._remotes.datacenters()
        near = [it.name for it in others if it.state != "unreachable"][:NEAREST]
        answers = await asyncio.gather(*map(self._remotes.everything, near), return_exceptions=True)
        whole = [it for it in answers if isinstance(it, Snapshot)]
        for spelling in sorted({each for it in whole for each in it.spellings(name)}):
            found = await self._remotes.named(None, [spelling])
            if found.instances:
                return self._find(labels, found)
        unasked = len(whole) < len(others) if exact is None else exact.unreachable
        if unasked or not own.gateways:
            return FAILED
        return NO_HOSTS if any(self._find(labels, it) for it in whole) else None

    def _find(self, labels: Labels, snapshot: Snapshot) -> Hosts | None:
        zone = snapshot.derived(self._zone)
        if labels[-1] == "node":
            zone.take_members(snapshot.members)
        return zone.find(labels)

    def _zone(self, snapshot: Snapshot) -> Zone:
        zone = Zone(lambda name: [it for it in map(self._qualified, snapshot.named(name)) if it])
        for service, instances in snapshot.services.items():
            zone.count(service, len(instances))
        return zone

    def _qualified(self, instance: Instance) -> Instance | None:
        """Add the datacenter to an address such as `a.node.consul`, which here is another node.

        None if the name is then too long.
        """
        if isinstance(packed(instance.address), bytes):
            return instance
        host = canonical(instance.address)
        domain = next((it for it in self._domains if host.endswith(f".{it}")), None)
        head = host.removesuffix(f".{domain}")
        if domain is None or not forms.lacks_datacenter(head.split(".")):
            return instance
        dc = instance.datacenter
        address = f"{head}.{dc}{'.dc' if dc in {*forms.KINDS, 'dc'} else ''}.{domain}"
        return replace(instance, address=address) if is_dns_name(address) else None

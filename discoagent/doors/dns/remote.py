"""The hosts behind the names of other datacenters, and behind a failover."""

from collections import OrderedDict
from collections.abc import Iterable, Sequence

from discoagent.core.names import is_dns_name
from discoagent.doors.dns import forms
from discoagent.doors.dns.forms import Elsewhere, Labels
from discoagent.doors.dns.hosts import FAILED, Entry, Hosts, canonical, packed
from discoagent.doors.dns.service import entry_of
from discoagent.doors.dns.targets import NodeTargets
from discoagent.doors.dns.zone import Zone, node_targets
from discoagent.doors.remote import Remotes, Snapshot, is_unknown, remember
from discoagent.errors import AgentUnavailable, DiscoError
from discoagent.model.instance import datacenter_of, row_of
from discoagent.model.rows import Row
from discoagent.system.troubles import Troubles


class RemoteNames:
    """Finds names as a `Zone` does, in the agent's answers about other datacenters."""

    def __init__(
        self, remotes: Remotes, domains: Sequence[str], *, node_targets: bool = False
    ) -> None:
        self._names_nodes = node_targets
        self._remotes = remotes
        self._domains = sorted(domains, key=len, reverse=True)
        # The names that have had an address, with the services that had instances then.
        self._in_use: OrderedDict[Elsewhere, list[str]] = OrderedDict()
        self._on_node: OrderedDict[tuple[str, str], str] = OrderedDict()  # a service of each node
        self._empty = Zone(lambda _: ())
        self._failures = Troubles("datacenters")

    def in_use(self, names: Iterable[Elsewhere]) -> bool:
        """Return whether instances have had all of these names, which random ones have not."""
        return all(it in self._in_use or self._is_standby(it) for it in names)

    def _is_standby(self, name: Elsewhere) -> bool:
        dc, labels = name
        return dc is None and self._remotes.in_use(None, forms.untagged(labels[:-1]))

    async def find(self, name: Elsewhere) -> Hosts | None:
        """Return the hosts behind a name; None if it does not exist, `FAILED` if that is open."""
        dc, labels = name
        services = forms.likely_services(labels) if dc else [forms.untagged(labels[:-1])]
        try:
            if services:
                found = await self._services(name, services)
            elif dc and services is None:
                found = await self._node(dc, labels)
            elif any(it.name == dc for it in await self._remotes.datacenters()):
                return self._empty.find(labels)  # each datacenter has it, such as `service`
            else:
                return await self._denied()
            if dc is None and not found.instances:
                return await self._denied(found.unreachable)
        except DiscoError as error:
            return None if is_unknown(error) else self._failed_with(dc, error)
        hosts = self._find(labels, found)
        if hosts is not None and not hosts.empty:
            remember(self._in_use, name, [it for it in services or () if found.spellings(it)])
            if self._names_nodes:
                hosts.remote_targets = found.derived(_targets)
        return hosts

    async def _denied(self, unreachable: Sequence[str] = ()) -> Hosts | None:
        """Deny a name, unless a datacenter or all gateways are silent: it may exist there."""
        if unreachable:
            return self._fail("failover", f"a failover cannot ask {', '.join(unreachable)}")
        own, *_ = await self._remotes.datacenters()
        return None if own.gateways else self._fail(None, "no gateway of this datacenter answers")

    def _failed_with(self, dc: str | None, error: DiscoError) -> Hosts:
        if isinstance(error, AgentUnavailable) and error.kind != "limit":
            return FAILED  # the door logs that the agent is away
        return self._fail((dc, error.kind), error.message)

    def _fail(self, key: object, cause: str) -> Hosts:
        text = f"names of other datacenters get SERVFAIL: {cause}"
        self._failures.report(key, text, "`discoctl datacenters` shows their states")
        return FAILED

    async def _services(self, name: Elsewhere, services: list[str]) -> Snapshot:
        """Return the instances of the services that a name may stand for."""
        before = self._in_use.get(name)
        try:
            found = await self._remotes.snapshot(name.datacenter, services, in_use=bool(before))
        except DiscoError:
            if not before or before == services:
                raise
            # Random names displace empty views, such as that of the service `TAG.NAME`.
            found = await self._remotes.snapshot(name.datacenter, before, in_use=True)
        found.derived(self._note_nodes)
        return found

    def _note_nodes(self, snapshot: Snapshot) -> None:
        for node, (first, *_) in snapshot.nodes.items():
            remember(self._on_node, (first.datacenter, node.lower()), first.service)

    async def _node(self, dc: str, labels: Labels) -> Snapshot:
        """Return instances that tell about a node: if possible those of one service, else all."""
        node = ".".join(labels[:-1])
        if (service := self._on_node.get((dc, node))) is not None:
            found = await self._remotes.snapshot(dc, [service], in_use=True)
            if (hosts := self._find(labels, found)) is not None and not hosts.empty:
                return found
            self._on_node.pop((dc, node), None)
        return await self._remotes.snapshot(dc, [])

    def _find(self, labels: Labels, snapshot: Snapshot) -> Hosts | None:
        zone = snapshot.derived(self._zone)
        if labels[-1] == "node":
            zone.take_members(snapshot.members)
        return zone.find(labels)

    def _zone(self, snapshot: Snapshot) -> Zone:
        zone = Zone(lambda name: map(row_of, snapshot.named(name)), unpack=self._qualified)
        for service, instances in snapshot.services.items():
            zone.count(service, len(instances))
        return zone

    def _qualified(self, row: Row) -> Entry:
        """Add the datacenter to an address such as `a.node.consul`, which here is another node.

        The instance is not usable if the name is then too long.
        """
        entry = entry_of(row)
        if isinstance(packed(entry.address), bytes):
            return entry
        host = canonical(entry.address)
        domain = next((it for it in self._domains if host.endswith(f".{it}")), None)
        head = host.removesuffix(f".{domain}")
        if domain is None or not forms.lacks_datacenter(head.split(".")):
            return entry
        address = f"{head}.{forms.datacenter_labels(datacenter_of(row))}.{domain}"
        return entry._replace(address=address, usable=entry.usable and is_dns_name(address))


def _targets(snapshot: Snapshot) -> NodeTargets:
    """All instances of an answer are in one datacenter, also those of a failover."""
    return node_targets(snapshot.instances[0].datacenter, snapshot.members)

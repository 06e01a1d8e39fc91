"""The simulated world: a virtual clock, an agenda, one random generator, hosts and a network.

Tests and random worlds drive it by the methods of `World`.
"""

from bisect import insort
from collections.abc import Callable
from dataclasses import replace
from enum import Enum
from random import Random

from discoagent.core.effects import EntryEvent
from discoagent.core.entry import Cause, CauseWord, Entry, Key, Kind
from discoagent.core.messages import Parting
from discoagent.core.replica import Replica
from discoagent.core.timing import Timing
from discoagent.sim.checks import Checks, demand_silence, settle
from discoagent.sim.costs import ChargedHost
from discoagent.sim.host import Cluster, Host
from discoagent.sim.model import ModelEntry, Snapshot, StoreCopy, versions
from discoagent.sim.network import PORT
from discoagent.sim.profile import Profile
from discoagent.sim.timeline import Progress
from discoagent.sim.traffic import RuledHost
from discoagent.sim.turns import TurnHost


class Restore(Enum):
    """The data of the previous incarnation that a new one finds."""

    STORE = "its store: entries are restored before the first message"
    PART = "a part of its store, which it knows: clients register the rest again"
    OLD = "an older copy of its store, which it does not know"
    NOTHING = "nothing: clients repeat their registrations"
    REBOOT = "nothing, and the services ended with the host"


class World(Cluster):
    """A cluster of hosts in virtual time. The same seed and the same calls give the same world.

    Every method raises `CheckFailed` if a step that it causes breaks a rule.
    """

    def __init__(
        self,
        seed: int = 0,
        profile: Profile | None = None,
        echo: Callable[[str], None] | None = None,
        progress: Progress | None = None,
    ) -> None:
        super().__init__(seed, profile, echo, progress)
        self._moves = 0

    # ---- agents

    def start(
        self,
        name: str,
        *,
        restore: Restore = Restore.STORE,
        back_within: float = 2.0,
        clock_back: float = 0.0,
        seeds: tuple[str, ...] | None = None,
        timing: Timing | None = None,
    ) -> None:
        """Start an agent, for the first time or again.

        `seeds` are the names of the hosts that it knows; default: all hosts so far. Clients whose
        entries were not restored return within `back_within` seconds. `clock_back`: the host's wall
        clock was set back by as many seconds, and no higher incarnation is stored on its disk.
        The host keeps a new `timing` for later starts; at first it has that of the profile.
        """
        first = name not in self.hosts
        host = self._add_host(name, name) if first else self.hosts[name]
        host.dark = False
        host.timing = timing or host.timing
        known = (
            seeds if seeds is not None else tuple(other for other in self.hosts if other != name)
        )
        host.seeds = tuple(map(self.seed_of, known))
        if restore is Restore.REBOOT:
            host.boot = f"{name}-boot-{self.now}"
            for key in list(host.services):
                self._end(host, key, self.model.cause(CauseWord.EXIT))
        store = self._stored(host, restore)
        taken = 0 if clock_back else store.incarnation
        trusted = not first and restore in (Restore.STORE, Restore.OLD)
        host.begin(
            host.next_incarnation(taken, clock_back),
            [version.entry for version in store.entries.values()],
            settled=not first and restore is Restore.REBOOT,
            stored=(store.incarnation, store.clock) if trusted else None,
        )
        for key, registration in list(host.services.items()):
            if key not in store.entries:
                registration.late |= restore is Restore.OLD
            elif store.entries[key].entry == registration.entry:
                continue
            host.comes_back(registration, self.random.uniform(0.05, back_within))

    def _add_host(self, name: str, node: str) -> Host:
        host = self.hosts[name] = self._new_host(name, node)
        insort(self.names, name)
        return host

    def _new_host(self, name: str, node: str) -> Host:
        kind = RuledHost if self.profile.rules else ChargedHost if self.profile.charged else Host
        host = (TurnHost if self.profile.turns else kind)(self, name, node)
        host.verify = Checks(self, host).after
        return host

    def _stored(self, host: Host, restore: Restore) -> StoreCopy:
        """Return what an agent finds in its state directory, without what ended meanwhile."""
        present = versions(host.services)
        match restore:
            case Restore.NOTHING | Restore.REBOOT:
                return StoreCopy()
            case Restore.STORE:
                return host.store_copy()
            case Restore.PART:
                some = dict(list(present.items())[::2])
                return StoreCopy(host.stored, some)
            case Restore.OLD:
                old = host.backup.entries.items()
                alive = {key: it for key, it in old if host.services.get(key) is it.registration}
                return replace(host.backup, entries=alive)

    # ---- hosts that are set back, cloned or moved

    def seed_of(self, name: str) -> str:
        """Return where newcomers look for a host."""
        host = self.hosts.get(name)
        return f"{name}:{PORT}" if host is None else host.seed

    def back_up(self, name: str) -> None:
        """Copy the host's state directory; `Restore.OLD` finds the last copy."""
        host = self.hosts[name]
        host.backup = host.store_copy()

    def snapshot(self, name: str) -> Snapshot:
        """Return the memory of a host whose agent runs and is settled."""
        return self.hosts[name].snapshot()

    def roll_back(self, name: str, to: Snapshot) -> None:
        """Restore a host's memory."""
        self.say(name, "is restored from a snapshot")
        self.hosts[name].roll_back(to)
        self._drop_former_address(self.hosts[name])

    def clone(
        self, name: str, *, memory: bool = False, seeds: tuple[str, ...] | None = None
    ) -> str:
        """Start a copy of a host at another address; return the name of the new host.

        It has the same node name, node key, `advertise`, store and services. With `memory` the
        agent, which must be settled, goes on running in the copy; else it starts from the store.
        """
        original = self.hosts[name]
        clone = self._add_host(f"{name}-clone", original.node)
        self.say(clone.name, f"is a copy of the {'memory' if memory else 'disk'} of {name}")
        self.model.cloned.add(original.node)
        clone.stored, clone.advertise = original.stored, original.advertise
        clone.timing = original.timing
        for key, registration in original.services.items():
            registration.rewound = True
            clone.services[key] = replace(registration, version=registration.version + 1_000_000)
        if memory:
            clone.seeds = original.seeds
            clone.roll_back(replace(original.snapshot(), services=versions(clone.services)))
            self._drop_former_address(clone)
        else:
            self.start(clone.name, seeds=seeds)
        return clone.name

    def _drop_former_address(self, host: Host) -> None:
        """Let a host's interface lose its former address after a while, which the agent notices."""
        if longest := self.profile.stale_addresses:
            rng = Random(f"{self.seed} {host.name} {self.now}")  # leaves the rest as it was
            self.at(rng.uniform(0, longest), lambda: host.later(0.0, host.look_up_address))

    def move(self, name: str, host: str = "") -> None:
        """Give a host another address, as DHCP does: a new one, or the present one of `host`.

        `host` gets a new one, then.
        """
        self._moves += 1
        endpoint = f"{name}.{self._moves}:{PORT}"
        if host:
            endpoint = self.hosts[host].endpoint
            self.move(host)
        self.say(name, f"has the address {endpoint}")
        self.hosts[name].move(endpoint)
        self._drop_former_address(self.hosts[name])

    def crash(self, name: str) -> None:
        """End an agent by SIGKILL: it sends nothing more, and its services continue."""
        self.say(name, "crashes")
        self.hosts[name].end()

    def power_off(self, name: str) -> None:
        """End a host: even its kernel does not answer any more, and its services are gone."""
        self.say(name, "loses power")
        host = self.hosts[name]
        host.dark = True
        for key in list(host.services):
            self._end(host, key, self.model.cause(CauseWord.EXIT))
        host.end()

    def stop(self, name: str) -> None:
        """Stop an agent cleanly: it announces a restart."""
        self.hosts[name].depart(Parting.RESTART, self.model.cause(CauseWord.UPDATED))

    def leave(self, name: str) -> None:
        """Make a node leave; its services end."""
        host = self.hosts[name]
        cause = self.model.cause(CauseWord.NODE_LEFT)
        for key in list(host.services):
            self._end(host, key, cause)
        host.depart(Parting.LEAVE, cause)

    def forget(self, by: str, name: str) -> None:
        """Make an agent forget a node that is not alive for it, as an operator does."""
        self.hosts[by].forget(name, self.model.cause(CauseWord.NODE_FORGOTTEN))

    def pause(self, name: str, seconds: float) -> None:
        """Stop a process for a while, as SIGSTOP does."""
        host = self.hosts[name]
        self.say(name, f"is stopped for {seconds:.1f} s")
        host.pause(self.now + seconds)
        life = host.life

        def go_on() -> None:
            if host.life is life and host.paused_until <= self.now:
                self.say(name, "goes on")
                host.resume()

        self.at(seconds, go_on)

    # ---- registrations

    def register(
        self, node: str, service: str, instance: str, *, kind: Kind = Kind.SERVICE, owner: str = ""
    ) -> ModelEntry:
        """Register an entry, or replace the one with the same key."""
        host = self.hosts[node]
        former = host.services.get((kind, service, instance))
        word = CauseWord.REGISTERED if former is None else CauseWord.REPLACED
        cause = self.model.cause(word)
        if former is not None:
            former.ended = cause
        identity = (owner or str(len(self.model.registrations))).encode().rjust(8, b"0")
        registration = self.model.register(kind, service, instance, identity)
        host.services[registration.entry.key] = registration
        host.put(registration.entry, cause)
        return registration

    def update(
        self,
        node: str,
        service: str,
        instance: str,
        *,
        kind: Kind = Kind.SERVICE,
        usable: bool = True,
    ) -> None:
        """Update an entry. An instance that is not `usable` is in maintenance."""
        host = self.hosts[node]
        registration = host.services[kind, service, instance]
        entry = self.model.update(registration, usable=usable)
        host.put(entry, self.model.cause(CauseWord.UPDATED))

    def withdraw(
        self,
        node: str,
        service: str,
        instance: str,
        *,
        cause: str = CauseWord.DEREGISTERED,
        kind: Kind = Kind.SERVICE,
    ) -> None:
        """End a registration. If the agent is not running, the service ends nevertheless."""
        host, key = self.hosts[node], (kind, service, instance)
        why = self.model.cause(cause)
        self._end(host, key, why)
        if host.running:
            host.withdraw(key, why)
        else:
            self.say(node, f"{service}/{instance} ends while its agent is not running")

    def _end(self, host: Host, key: Key, cause: Cause) -> None:
        self.model.end(host.node, host.services.pop(key), cause)

    # ---- the network

    def partition(self, *sides: set[str], agents_only: bool = False) -> None:
        """Split the hosts: no packet passes between two sides, or none between their agents."""
        what = "the agents " if agents_only else ""
        self.say("", f"split {what}{[sorted(side) for side in sides]}")
        for side in sides:
            for other in sides:
                if other is not side:
                    for source in sorted(side):
                        for target in sorted(other):
                            self.network.cut(source, target, agents_only=agents_only)

    def cut(self, source: str, target: str) -> None:
        """Drop all messages in one direction."""
        self.say("", f"cut {source} -> {target}")
        self.network.cut(source, target)

    def close_firewall(self, name: str) -> None:
        """Drop all connections to a host's agent, but not those that it makes."""
        self.say(name, "can only call out")
        self.network.unreachable.add(name)

    def clog(self, source: str, target: str) -> None:
        """Delay all messages in one direction until `unclog`."""
        self.say("", f"clogged {source} -> {target}")
        self.network.clog(source, target)

    def unclog(self, source: str, target: str) -> None:
        """Deliver all delayed messages at once."""
        self.say("", f"free {source} -> {target}")
        self.network.unclog(source, target)

    def heal(self) -> None:
        """End all cuts and delays."""
        self.say("", "heals")
        self.network.heal()

    # ---- queries

    def replica(self, name: str) -> Replica:
        """Return the running replica of a host."""
        replica = self.hosts[name].replica
        assert replica is not None, f"{name} is not running"
        return replica

    def shown(self, observer: str) -> list[str]:
        """Return the services that an agent shows, as `service/id@node`, sorted."""
        return [
            f"{row.entry.name}/{row.entry.id}@{row.node}"
            for row in self.replica(observer).lookup(Kind.SERVICE)
        ]

    def entry(self, observer: str, node: str, service: str, instance: str) -> Entry | None:
        """Return one registration as an agent shows it."""
        found = self.replica(observer).find(Kind.SERVICE, instance, service, node)
        return found[0].entry if found else None

    def events(self, observer: str) -> list[EntryEvent]:
        """Return all events of an agent's current incarnation."""
        return self.hosts[observer].observer.events

    # ---- after the faults

    def settle(self) -> float:
        """End all faults; require agreement, then silence. Return the seconds until agreement."""
        return settle(self)

    def quiet(self, seconds: float) -> None:
        """Require that nothing happens for a while: no event, no exchange, no sync."""
        demand_silence(self, seconds)

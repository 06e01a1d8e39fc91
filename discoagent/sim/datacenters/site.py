"""One datacenter of a world: a mesh as in any other world, on the time of all datacenters."""

from collections.abc import Callable, Iterable
from functools import partial
from math import inf

from discoagent.core.effects import Effect
from discoagent.core.entry import Kind
from discoagent.core.replica import Replica
from discoagent.datacenters.gateway import Role
from discoagent.datacenters.messages import ViewKey
from discoagent.sim.checks import Checks, events_change_something
from discoagent.sim.datacenters.agent import Agent, Monitor
from discoagent.sim.datacenters.profile import WanProfile
from discoagent.sim.datacenters.watch import Watch
from discoagent.sim.host import Host
from discoagent.sim.reasons import Step
from discoagent.sim.timeline import Timeline
from discoagent.sim.world import World

EXPORTS = ("[Ww]eb", "api*")  # services and topics; `db` is not exported
BUSY = "api-busy"  # how the busy names begin
BULK_ENTRY_BYTES, BUSY_ENTRY_BYTES = 1_000, 4_000


class Site(World):
    """`World`'s methods make its story. Those here end their fault after some seconds."""

    def __init__(self, name: str, timeline: Timeline, wan: WanProfile, monitor: Monitor) -> None:
        self._timeline = timeline
        super().__init__(timeline.random.getrandbits(32), wan.mesh)
        self.name = self.model.datacenter = name
        self.trace = timeline.trace
        self.exports: tuple[str, ...] = EXPORTS
        self.reloaded_at = -inf
        self.agents: dict[str, Agent] = {}
        self._wan = wan
        self._monitor = monitor
        for node in (*wan.gateways, *wan.agents):
            self._add_host(node, node)
        self.gateways = [self.agents[node] for node in wan.gateways]
        self._give_roles()

    def _new_host(self, name: str, node: str) -> Host:
        agent = self.agents[name] = Agent(self, name, self.name, self._wan, self._monitor)

        def record(replica: Replica, effects: list[Effect]) -> None:
            if effects:
                events_change_something(Step(self, agent, replica, effects, ()))

        agent.verify = Checks(self, agent).after if self._wan.thorough else record
        return agent

    # ---- the time of the whole world

    @property
    def now(self) -> float:
        """The true time."""
        return self._timeline.now

    @now.setter
    def now(self, _: float) -> None:
        """Only the world's timeline advances it."""

    def at(self, delay: float, action: Callable[[], None]) -> None:
        """Schedule an action in `delay` seconds."""
        self._timeline.at(delay, action)

    def run(self, seconds: float) -> None:
        """Advance the time of all datacenters."""
        self._timeline.run(seconds)

    def until(self, condition: Callable[[], bool], within: float) -> float:
        """Advance the time of all datacenters until `condition` is true."""
        return self._timeline.until(condition, within)

    def say(self, node: str, what: object) -> None:
        """Write a line to the log."""
        self._timeline.say(f"{self.name}/{node}", what)

    # ---- settings and clients

    def export(self, *patterns: str) -> None:
        """Reload all gateways with these patterns."""
        self.say("", f"exports {patterns}")
        self.exports, self.reloaded_at = patterns, self.now
        self._give_roles()
        for gateway in self.gateways:
            gateway.later(0.0, gateway.configure)

    def _give_roles(self) -> None:
        reads = (there for here, there in self._wan.reads if here == self.name)
        role = Role(self.exports, self.exports, dict.fromkeys(reads, self._wan.gateways))
        for gateway in self.gateways:
            gateway.role = role

    def register_bulk(self, node: str, service: str, size: int) -> None:
        """Register instances of about `size` bytes in all."""
        for number in range(size // BULK_ENTRY_BYTES):
            self.register(node, service, f"bulk{number}", owner=f"{number:0{BULK_ENTRY_BYTES}}")

    def keep_busy(self, node: str, until: float) -> list[str]:
        """Replace the entries of the profile's busy names once a second; return these names."""
        kind, names, size, _ = self._wan.busy
        assert kind is not None
        busy = [f"{BUSY}{number}" for number in range(names)]
        ids = [f"busy{number}" for number in range(-(-size // BUSY_ENTRY_BYTES))]

        def change(name: str) -> None:
            if self.now < until:
                self.at(1.0, partial(change, name))
                for instance in ids if self.agents[node].awake else ():
                    self.register(node, name, instance, kind=kind, owner="o" * (size // len(ids)))

        for number, name in enumerate(busy):
            self.at(number / names, partial(change, name))
        return busy

    def watch(self, node: str, datacenter: str, name: str = "", kind: Kind = Kind.SERVICE) -> Watch:
        """Let a client of an agent watch one name of another datacenter, or all."""
        watch = self.agents[node].watch(ViewKey.of(datacenter, kind, name))
        watch.busy = name.startswith(BUSY) or (not name and kind is self._wan.busy.kind)
        return watch

    # ---- faults

    def cut_off(self, name: str, seconds: float, ways: Iterable[tuple[str, str]] = ()) -> None:
        """Cut a host off from its mesh, or only in these directions."""
        for way in self._troubled(name, seconds, ways):
            self.cut(*way)
            self.at(seconds, partial(self.network.mend, *way))

    def hold_up(self, name: str, seconds: float, ways: Iterable[tuple[str, str]] = ()) -> None:
        """Clog all ways between a host and its mesh, or only these."""
        for way in self._troubled(name, seconds, ways):
            self.clog(*way)
            self.at(seconds, partial(self.unclog, *way))

    def lag(self, name: str, seconds: float, by: float) -> None:
        """Let an agent handle each message late, those from the WAN too."""
        self.say(name, f"lags by {by:.1f} s for {seconds:.1f} s")
        agent = self.agents[name]
        agent.delay = by
        self._troubled(name, seconds + by, ())
        self.at(seconds, lambda: setattr(agent, "delay", 0.0))

    def ways_of(self, name: str) -> list[tuple[str, str]]:
        """Return the directions from and to a host."""
        return [way for it in self.names if it != name for way in ((name, it), (it, name))]

    def _troubled(
        self, name: str, seconds: float, ways: Iterable[tuple[str, str]]
    ) -> list[tuple[str, str]]:
        agent = self.agents[name]
        agent.troubled_until = max(agent.troubled_until, self.now + seconds)
        return list(ways) or self.ways_of(name)

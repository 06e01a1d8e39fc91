"""A world of several datacenters. Tests and random worlds drive it, and its sites, by methods."""

from collections import Counter
from collections.abc import Callable
from itertools import permutations

from discoagent.sim.checks import BACK_OFF_MAX, agreement
from discoagent.sim.datacenters import checks
from discoagent.sim.datacenters.agent import Agent
from discoagent.sim.datacenters.profile import WanProfile
from discoagent.sim.datacenters.site import Site
from discoagent.sim.datacenters.wan import Bottleneck, End, Link, Way
from discoagent.sim.model import CheckFailed
from discoagent.sim.timeline import Progress, Timeline
from discoagent.sim.world import Restore

HEALS_WITHIN = 8.0  # once the faults have ended and each mesh agrees
BUSY_ROUNDS = 4  # for each busy view and the view of all names: the update under way, and one more
SILENT_AFTER = 10.0  # after the last step of a chain: its clock may be held for half of that
SILENCE = 3.0
ASKS_AT_REST = 1.5  # a second, of each source
ASKS_AT_REST_FAR = 2.0  # behind a far WAN, gateways also pass on each new date at once


class Datacenters(Timeline):
    """The same seed and the same calls give the same world. No agent runs at first."""

    def __init__(
        self,
        seed: int = 0,
        wan: WanProfile | None = None,
        echo: Callable[[str], None] | None = None,
        progress: Progress | None = None,
    ) -> None:
        self.wan = wan = wan or WanProfile()
        super().__init__(seed, wan.mesh, echo, progress)
        self.sites: dict[str, Site] = {}
        monitor = checks.Checks(self.sites, wan)
        self.sites.update({name: Site(name, self, wan, monitor) for name in wan.datacenters})
        self.bottlenecks = {  # by the sending and the receiving datacenter
            pair: Bottleneck(wan.bits_per_second) for pair in permutations(wan.datacenters, 2)
        }
        self.links = [
            self._link(reader, source)
            for here, there in wan.reads
            for reader in self.sites[here].gateways
            for source in self.sites[there].gateways
        ]
        self.agents = [agent for site in self.sites.values() for agent in site.agents.values()]

    def _link(self, reader: Agent, source: Agent) -> Link:
        ends = End(reader.datacenter, reader), End(source.datacenter, source)
        here, there = reader.datacenter, source.datacenter
        ways = {Way.ASKS: self.bottlenecks[here, there], Way.TELLS: self.bottlenecks[there, here]}
        link = Link(self, self.wan.latency, ends, reader.link_up, ways)
        reader.wan.append(link)
        source.wan.append(link)
        return link

    def start(self) -> None:
        """Start all agents for the first time."""
        for site in self.sites.values():
            for name in site.hosts:
                site.start(name, restore=Restore.REBOOT)

    def settle(self) -> float:
        """Wait for the end of all faults; require agreement, then silence, then free memory.

        Return the seconds until agreement. This is the end of the world.
        """
        ends = [it.troubled_until for it in self.links]
        ends += [max(it.troubled_until, it.paused_until) for it in self.agents]
        self.run(max(0.0, max(ends) - self.now))
        self.say("", "all faults have ended")
        taken = self._agree()
        self._demand_silence()
        for agent in self.agents:
            if agent.federation is not None:
                checks.ended_views_free_their_memory(agent)
        return taken

    def _agree(self) -> float:
        timing, began = self.profile.timing, self.now
        within = timing.restart_grace + timing.down_after + BACK_OFF_MAX + 10
        meshes_agree = all_agree = began
        clocks, stepped = self._clocks(), began
        while self.now - max(all_agree, stepped) < SILENT_AFTER:
            if wrong := next(filter(None, map(agreement, self.sites.values())), None):
                meshes_agree = all_agree = self.now
                if self.now - began > within:
                    raise CheckFailed("agreement", "world", wrong)
            elif wrong := next(checks.differences(self.sites), None):
                all_agree = self.now
                if self.now - meshes_agree > HEALS_WITHIN + BUSY_ROUNDS * self.wan.busy.slack:
                    raise CheckFailed("views equal the exports", "world", wrong)
            elif self._is_transferring() and self.now - meshes_agree < checks.LAST_PAGE:
                all_agree = self.now
            self.run(0.5)
            if clocks != (clocks := self._clocks()) and self.now - began < within:
                stepped = self.now
        return all_agree - began

    def _clocks(self) -> list[int]:
        return [it.life.clock for it in self.agents if it.life is not None]

    def _is_transferring(self) -> bool:
        """Return whether a gateway still fetches what the agents have from another one."""
        gateways = (it.federation.gateway for it in self.agents if it.federation)
        return any(view.in_transfer for it in gateways if it for view in it.importer.shelf)

    def _demand_silence(self) -> None:
        """No event, no change in any answer, and no more polls than it takes to keep the dates."""

        def counts(agent: Agent) -> Counter[str]:
            return agent.sent + Counter(events=sum(len(it.events) for it in agent.watches))

        rate = ASKS_AT_REST_FAR if self.wan.is_far else ASKS_AT_REST
        before = list(map(counts, self.agents))
        self.run(SILENCE)
        for agent, former in zip(self.agents, before, strict=True):
            new = counts(agent) - former
            sources = len(self.wan.gateways) + sum(it.reader.host is agent for it in agent.wan)
            if new["events"] or new["changes"] or new["asks"] > rate * SILENCE * sources:
                raise CheckFailed("silence", str(agent), f"{dict(new)} in {SILENCE} s")

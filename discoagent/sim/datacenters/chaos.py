"""Random worlds of several datacenters. The seed determines the profile, and all that happens."""

from collections import Counter
from collections.abc import Callable
from functools import partial

from discoagent.core.entry import CauseWord, Kind
from discoagent.core.peer import NEVER
from discoagent.sim.chaos import SERVICES, TAIL_LINES, Chaos, Report
from discoagent.sim.datacenters.agent import Agent
from discoagent.sim.datacenters.checks import RECOVERY
from discoagent.sim.datacenters.profile import LAG_MAX, Failing, WanProfile
from discoagent.sim.datacenters.site import EXPORTS, Site
from discoagent.sim.datacenters.wan import BOTH, Link, Way
from discoagent.sim.datacenters.world import Datacenters
from discoagent.sim.model import CheckFailed
from discoagent.sim.timeline import Progress
from discoagent.sim.world import Restore

WATCHES_EACH_MAX = 3  # of one agent


class SiteChaos:
    """Causes changes and faults in one datacenter, until `end`."""

    def __init__(self, site: Site, wan: WanProfile, end: float) -> None:
        self._site = site
        self._wan = wan
        self._end = end
        self._rng = site.random
        self._remotes = [there for here, there in wan.reads if here == site.name]
        self._away_until = dict.fromkeys(site.names, NEVER)  # then its agent runs again
        self._last_faulty: Agent | None = None
        self.faulty_until = dict.fromkeys(site.names, NEVER)

    def populate(self) -> None:
        """Give each node services and watches; gateways have them in some worlds."""
        site, rng = self._site, self._rng
        for agent in site.agents.values():
            if agent.role is not None and rng.random() < 0.7:
                continue
            for service in (*SERVICES, "Web"):
                site.register(agent.name, service, "s0")
            if self._remotes:
                site.watch(agent.name, rng.choice(self._remotes), rng.choice(("", "web")))
                if rng.random() < 0.5:
                    self._watch(agent)
        if any(there == site.name for _, there in self._wan.reads):
            site.register_bulk("a", "api-bulk", self._wan.bulk)
            self._every(site.profile.writes, Chaos(site).write)
            self._every(self._wan.reloads, self._reload)

    def begin(self) -> None:
        """Begin the faults."""
        self._every(self._wan.gateway_faults, self._fail_gateway)
        self._every(self._wan.agent_faults, self._fail_agent)
        self._every(self._wan.watchers if self._remotes else 0.0, self._come_or_go)

    def _every(self, rate: float, action: Callable[[], None]) -> None:
        def happen() -> None:
            action()
            self._every(rate, action)

        if rate and self._site.now + (delay := self._rng.expovariate(rate)) < self._end:
            self._site.at(delay, happen)

    # ---- clients and operators

    def _watch(self, agent: Agent) -> None:
        rng = self._rng
        kind = Kind.PRESENCE if rng.random() < 0.4 else Kind.SERVICE
        name = rng.choice(("", "", *SERVICES))
        self._site.watch(agent.name, rng.choice(self._remotes), name, kind)

    def _come_or_go(self) -> None:
        agent = self._rng.choice(list(self._site.agents.values()))
        if len(agent.watches) < self._rng.randint(1, WATCHES_EACH_MAX):
            self._watch(agent)
        else:
            agent.unwatch(self._rng.choice(agent.watches))

    def _reload(self) -> None:
        self._site.export(*self._rng.choice((EXPORTS, EXPORTS[:1], ("*",))))

    # ---- faults

    def _fail_gateway(self) -> None:
        """With `Failing.ONE`, another gateway fails only when the last one has recovered."""
        site, rng = self._site, self._rng
        gateway = rng.choice(site.gateways)
        if self._wan.failing is Failing.ONE and (last := self._last_faulty) is not None:
            missed = (it.missed.get(last.name, NEVER) for it in site.agents.values())
            calm = site.now - max(self.faulty_until[last.name], *missed)
            if 1 < calm < RECOVERY:
                return  # else the others would rarely get their turn
            gateway = last if calm < RECOVERY else gateway
        self._last_faulty = gateway
        faults = (self._restart, self._die, self._leave, self._pause, self._starve, self._lag)
        self._cause(gateway, rng.choice((*faults, *[self._lose_mesh, self._lose_wan] * 3)))

    def _fail_agent(self) -> None:
        agent = self._site.agents[self._rng.choice(self._wan.agents)]
        faults = (self._restart, self._restart, self._die, self._die, self._leave)
        self._cause(agent, self._rng.choice((*faults, self._crash_loop, self._pause)))

    def _cause(self, agent: Agent, fault: Callable[[Agent, float], float]) -> None:
        """Each fault is given a duration, and returns how long it really lasts."""
        now, name = self._site.now, agent.name
        if now > self._away_until[name]:
            lasts = fault(agent, self._rng.uniform(0.1, 1) * self._wan.outage)
            self.faulty_until[name] = max(self.faulty_until[name], now + lasts)

    def _restart(self, agent: Agent, seconds: float) -> float:
        self._rng.choice((self._site.crash, self._site.stop))(agent.name)
        self._end_a_service(agent)
        restore = self._rng.choice((Restore.STORE, Restore.STORE, Restore.NOTHING))
        return self._return(agent, seconds, restore)

    def _die(self, agent: Agent, seconds: float) -> float:
        self._site.power_off(agent.name)
        return self._return(agent, seconds + self._rng.choice((0, 6)), Restore.REBOOT)

    def _leave(self, agent: Agent, seconds: float) -> float:
        self._site.leave(agent.name)
        return self._return(agent, seconds, Restore.STORE)

    def _crash_loop(self, agent: Agent, seconds: float) -> float:
        """Each run is too short to settle."""
        site, after = self._site, 0.0
        site.crash(agent.name)
        self._end_a_service(agent)
        while after < 1.5 * seconds:
            after += self._rng.uniform(0.2, 1.0)
            site.at(after, partial(site.start, agent.name, restore=Restore.NOTHING))
            after += self._rng.uniform(0.3, 2.0)
            site.at(after, partial(site.crash, agent.name))
        return self._return(agent, after + 0.5, Restore.NOTHING)

    def _end_a_service(self, agent: Agent) -> None:
        if agent.services and self._rng.random() < 0.5:
            kind, name, instance = self._rng.choice(list(agent.services))
            self._site.withdraw(agent.name, name, instance, kind=kind, cause=CauseWord.EXIT)

    def _return(self, agent: Agent, seconds: float, restore: Restore) -> float:
        self._away_until[agent.name] = self._site.now + seconds
        self._site.at(seconds, partial(self._site.start, agent.name, restore=restore))
        return seconds

    def _pause(self, agent: Agent, seconds: float) -> float:
        self._site.pause(agent.name, seconds)
        return seconds

    def _starve(self, agent: Agent, seconds: float) -> float:
        """It pauses again and again."""
        site, after = self._site, 0.0
        while after < seconds:
            lasts = self._rng.uniform(0.3, 1.7)
            site.at(after, partial(site.pause, agent.name, lasts))
            after += lasts + self._rng.uniform(0.1, 2.0)
        self._away_until[agent.name] = site.now + after
        return after

    def _lag(self, agent: Agent, seconds: float) -> float:
        by = self._rng.uniform(0.2, LAG_MAX)
        self._site.lag(agent.name, seconds, by)
        return seconds + by

    def _lose_mesh(self, agent: Agent, seconds: float) -> float:
        """Wholly, only what it receives or sends, or some directions."""
        site, rng = self._site, self._rng
        ways = site.ways_of(agent.name)
        ways = rng.choice((ways, ways, ways[::2], ways[1::2], rng.sample(ways, len(ways) // 2)))
        rng.choice((site.cut_off, site.cut_off, site.hold_up))(agent.name, seconds, ways)
        return seconds

    def _lose_wan(self, agent: Agent, seconds: float) -> float:
        """On all its links, or on one."""
        rng = self._rng
        ways, by = rng.choice((BOTH, BOTH, (Way.ASKS,), (Way.TELLS,))), rng.uniform(0.2, LAG_MAX)
        faults: tuple[Callable[[Link], None], ...] = (
            partial(Link.cut, seconds=seconds, ways=ways),
            partial(Link.clog, seconds=seconds, ways=ways),
            partial(Link.lag, seconds=seconds, by=by),
            Link.reset,
        )
        fault, links = rng.choice(faults), rng.choice((agent.wan, [rng.choice(agent.wan)]))
        for link in links:
            fault(link)
        return max(link.troubled_until for link in links) - self._site.now


def cause_chaos(world: Datacenters) -> None:
    """Start all agents; cause changes and faults, and return when the last fault has ended."""
    wan, end = world.wan, RECOVERY + world.wan.seconds
    world.start()
    sites = [SiteChaos(site, wan, end) for site in world.sites.values()]
    if (kind := wan.busy.kind) is not None:
        for name in world.sites["west"].keep_busy("a", until=end):
            world.sites["east"].watch("a", "west", name, kind)
        world.run(RECOVERY / 2)  # the link is full before the other views begin
    for site in sites:
        site.populate()
    world.run(RECOVERY - world.now)
    for site in sites:
        site.begin()
    if wan.failing is Failing.ALL and world.random.random() < 0.5:
        world.run(world.random.uniform(0, wan.seconds))
        seconds = world.random.uniform(1, 1.5 * wan.outage)
        for link in world.links:
            link.cut(seconds)
    world.run(end - world.now)
    world.run(max(end, *(at for site in sites for at in site.faulty_until.values())) - end)


def run_seed(
    seed: int,
    failing: Failing,
    echo: Callable[[str], None] | None = None,
    progress: Progress | None = None,
) -> Report:
    """Run one seed until all views equal the exports."""
    world = Datacenters(seed, WanProfile.drawn(seed, failing), echo, progress)
    failure, agreement, events = None, 0.0, 0
    try:
        with world.wan.applied():
            cause_chaos(world)
            events = sum(len(watch.events) for it in world.agents for watch in it.watches)
            agreement = world.settle()
    except CheckFailed as failed:
        failure = failed
    except AssertionError as failed:
        failure = CheckFailed("an assertion of the protocol", "world", repr(failed))
    sites = world.sites.values()
    sent = sum((agent.sent for agent in world.agents), Counter[str]())
    return Report(
        seed,
        world.wan,
        failure,
        world.trace.digest(),
        world.trace.steps,
        world.now,
        agreement,
        events,
        dict(sorted(sent.items())),
        sum(site.network.messages for site in sites),
        sum(site.network.bytes for site in sites),
        len(world.agents) * world.now,
        world.trace.tail(TAIL_LINES) if failure is not None else [],
    )

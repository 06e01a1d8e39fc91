"""The invariants of several datacenters. A check that fails raises `CheckFailed` with its name."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from fnmatch import fnmatchcase
from math import inf
from typing import Any

from discoagent.core.effects import EntryEvent, PollReceived
from discoagent.core.entry import CauseWord, Entry, ReplicaId
from discoagent.core.messages import PackedAsk
from discoagent.datacenters.messages import Position, State, Tell, ViewKey
from discoagent.datacenters.table import Slice
from discoagent.datacenters.view import Condition, View
from discoagent.sim.datacenters.agent import Agent
from discoagent.sim.datacenters.profile import WanProfile
from discoagent.sim.datacenters.site import Site
from discoagent.sim.datacenters.watch import Checked, Rows, Watch, rows_of
from discoagent.sim.model import CheckFailed, Model, serial_of
from discoagent.sim.timeline import event_in_words

RECOVERY = 7.0  # after its last fault a gateway is healthy: reconnected, synced and warmed up
FIRST_ANSWER = 2.5  # for a new view
LAST_PAGE = 30.0  # for one whose pages keep arriving
CHANGE_WITHIN = 2.0
DEATH_WITHIN = 10.0
PASSED_ON_WITHIN = 10.0  # a removal by the owner's mesh, beside a faulty gateway
RECEIVED_LATE = 0.5  # after another gateway: only a fault of the mesh delays an entry that long


def failure(check: Callable[..., Any], where: object, detail: str) -> CheckFailed:
    """Return the exception for a failed check, with its name."""
    return CheckFailed(check.__name__.replace("_", " "), str(where), detail)


class Checks:
    """Runs the checks when the agents call. `sites` is filled later."""

    def __init__(self, sites: Mapping[str, Site], profile: WanProfile) -> None:
        self._sites = sites
        self._profile = profile
        self._transferred: dict[tuple[str, ViewKey], float] = {}

    def emitted(self, agent: Agent, events: list[EntryEvent]) -> None:
        """Check the events of its replica."""
        for event in events:
            local_events_are_local(agent, event)

    def polled(self, agent: Agent, effect: PollReceived) -> None:
        """Check a message from the mesh."""
        only_gateways_are_asked(agent, effect)

    def exported(self, agent: Agent, tell: Tell) -> None:
        """Check an answer on the WAN."""
        only_exports_cross(agent, tell)

    def shows(self, agent: Agent, watch: Watch, events: list[EntryEvent]) -> None:
        """Check the events of a watch, and apply them."""
        site = self._sites[watch.key.datacenter]
        for event in events:
            _apply(agent, watch, event)
            ended_instances_do_not_return(agent, watch, site, event)
            # Beside busy views, a healthy path needs longer to bring its copy.
            loaded_by = RECOVERY + self._profile.busy.slack
            if event.entry is None and is_served(agent, site, loaded_by) and not watch.busy:
                running_instances_stay(agent, watch, site, event)
        self._check_content(agent, watch, site)

    def ticked(self, agent: Agent) -> None:
        """Check the list of gateways, and all watches."""
        gateways_stay_known(agent)
        for watch in agent.watches:
            if watch.view is None:
                continue
            site = self._sites[watch.key.datacenter]
            views_are_as_old_as_they_seem(agent, watch.view, self._profile)
            self._check_content(agent, watch, site)
            if watch.busy:
                continue
            arriving = watch.view.is_arriving(agent.clock())
            slack = self._profile.busy.slack
            due = watch.opened + slack + (LAST_PAGE if arriving else FIRST_ANSWER)
            if self._profile.bulk and self._is_in_transfer(agent, watch.key):
                self._transferred[agent.datacenter, watch.key] = site.now
            # A view's own dates and changes wait for its pages, which take several round trips.
            transferred = self._transferred.get((agent.datacenter, watch.key), -inf)
            is_due = site.now > max(due, transferred + CHANGE_WITHIN)
            if is_due and is_served(agent, site) and not self._is_returning(agent, watch.view):
                served_views_are_fresh(agent, watch.view, slack)
                changes_arrive_in_time(agent, watch, site, slack)
            else:
                watch.behind.clear()

    def _is_returning(self, agent: Agent, view: View) -> bool:
        """Over a far WAN, the steady date that a hidden view needs can arrive after `RECOVERY`."""
        profile = self._profile
        within = profile.mesh.timing.suspect_after + profile.stale_after
        return (
            profile.is_far
            and view.hidden_at is not None
            and agent.clock() < view.hidden_at + within
        )

    def _is_in_transfer(self, agent: Agent, key: ViewKey) -> bool:
        hosts = self._sites[agent.datacenter].gateways
        gateways = (it.federation.gateway for it in hosts if it.federation)
        views = (it.importer.shelf.tables.get(key) for it in gateways if it)
        return any(it is not None and it.in_transfer for it in views)

    def _check_content(self, agent: Agent, watch: Watch, site: Site) -> None:
        assert watch.view is not None
        number = watch.view._number  # noqa: SLF001
        if watch.live and number != watch.checked_at:
            watch.checked_at = number
            slices_are_their_owners_history(agent, watch, site)
            events_replay_to_the_list(agent, watch)


# ---- health


def is_healthy(agent: Agent, recovery: float = RECOVERY) -> bool:
    """Return whether an agent has had no fault for `recovery`, apart from those of the WAN."""
    calm_since = max(agent.troubled_until, agent.unreachable)
    return agent.awake and agent.world.now - calm_since >= recovery


def is_served(agent: Agent, remote: Site, recovery: float = RECOVERY) -> bool:
    """Return whether an agent is healthy, and has a healthy path to a datacenter."""
    return is_healthy(agent) and has_healthy_path(agent, remote, recovery)


def has_healthy_path(agent: Agent, remote: Site, recovery: float = RECOVERY) -> bool:
    """Return whether a gateway on each side is healthy, and the link between the two.

    After a fault a mesh may need long to find a gateway again. Its recovery begins then.
    """
    return any(
        link.reader.datacenter == agent.datacenter
        and link.source.host is gateway
        and remote.now - link.troubled_until >= recovery
        and remote.now - agent.missed.get(link.reader.host.name, -inf) >= RECOVERY
        and isinstance(link.reader.host, Agent)
        and is_healthy(link.reader.host, recovery)
        for gateway in remote.gateways
        if is_healthy(gateway, recovery)
        for link in gateway.wan
    )


# ---- 1


def slices_are_their_owners_history(agent: Agent, watch: Watch, site: Site) -> None:
    """A shown slice equals its owner's state at its position.

    A node in a handover has no such state: each of its entries is one that was registered.
    """
    assert watch.view is not None
    for forgotten in watch.checked.keys() - watch.view.slices.keys():
        del watch.checked[forgotten]
    for (name, node), it in watch.view.slices.items():
        last = watch.checked.get((name, node))
        if last == (it.position, it.entries):
            continue
        watch.checked[name, node] = Checked(it.position, dict(it.entries))
        if last is not None:
            positions_never_fall(agent, site, node, last.position, it.position)
        if it.state is State.GONE:
            true = {}
        elif it.position[0]:
            state = _state_at(site.model, node, it.position)
            is_partial = site.profile.serving and it.state is State.DOUBTFUL  # if it is kept
            same = (e for e in state if (e.kind, e.name) == (watch.key.kind, name))
            true = {e.id: e for e in same if e.id in it.entries or not is_partial}
        else:
            true = {e.id: e for e in it.entries.values() if _is_of(site.model, e)}
        if it.entries != true:
            detail = f"{watch}: {name}@{node} at {it.position} has {it.entries}, not {true}"
            raise failure(slices_are_their_owners_history, agent, detail)


def positions_never_fall(
    agent: Agent, site: Site, node: str, before: Position, after: Position
) -> None:
    """Unless the node itself runs with a lower incarnation, because its mesh was rebuilt."""
    life = site.hosts[node].life
    if after < before and life is not None and life.replica.incarnation >= before[0]:
        raise failure(positions_never_fall, agent, f"{node} fell from {before} to {after}")


def _state_at(model: Model, node: str, position: Position) -> list[Entry]:
    life = model.lives.get(ReplicaId(node, position[0]))
    if life is None or position[1] > life.clock:
        return []
    return list(life.state_at(position[1]).values())


def _is_of(model: Model, entry: Entry) -> bool:
    """Return whether an entry was registered in this datacenter."""
    known = model.registrations[serial_of(entry) :][:1]
    return any((it.entry.key, it.entry.owner) == (entry.key, entry.owner) for it in known)


# ---- 2


def ended_instances_do_not_return(
    agent: Agent, watch: Watch, site: Site, event: EntryEvent
) -> None:
    """An instance that had ended when it was removed does not return to that watcher.

    An agent that restarts forgets what it has hidden. Then that holds only while it is served by
    healthy gateways, and for a node that one of them calls steady.
    The timeout of a handover is no removal for an end: the chain may still bring the instance.
    Nor is a node's death in a mesh with clogs, whose late heartbeats may show the node again.
    """
    about, serial = event.entry or event.before, serial_of(event.entry) if event.entry else -1
    assert about is not None
    assert watch.view is not None
    it = watch.view.slices.get((about.name, event.node), Slice())
    if serial in watch.buried:
        remembered = watch.buried[serial] is watch.view
        is_current = has_healthy_path(agent, site) and not watch.busy
        if remembered or (it.state is State.STEADY and is_current):
            raise failure(ended_instances_do_not_return, agent, f"{watch}: {event_in_words(event)}")
        del watch.buried[serial]
    before = event.before
    if before is not None and serial_of(before) != serial and site.model.of(before).ended:
        life = site.model.lives.get(ReplicaId(event.node, it.position[0]))
        if site.profile.clogs and event.cause.word == CauseWord.NODE_DOWN:
            return
        if it.state is State.GONE or life is None or life.settled(it.position[1]):
            watch.buried[serial_of(before)] = watch.view if watch.live else None


# ---- 3


def served_views_are_fresh(agent: Agent, view: View, slack: float) -> None:
    """While one gateway on each side is healthy, no view is stale."""
    if (condition := view.condition(agent.clock() - slack)) is not Condition.FRESH:
        raise failure(served_views_are_fresh, agent, f"{view.key} is {condition.value}")


def gateways_stay_known(agent: Agent) -> None:
    """Until it is forgotten. Without a gateway, the doors deny that other datacenters exist."""
    assert agent.replica is not None
    former, agent.known_gateways = agent.known_gateways, set(agent.replica.gateways())
    if lost := sorted(filter(agent.replica.peer, former - agent.known_gateways)):
        raise failure(gateways_stay_known, agent, f"{', '.join(lost)} is no gateway any more")


def running_instances_stay(agent: Agent, watch: Watch, site: Site, event: EntryEvent) -> None:
    """While one gateway on each side is healthy, no running instance is removed.

    But that gateway may have lacked it lately, because its mesh removed it or delivered it late;
    or it is no longer exported. And by rule 6, any gateway's timeout of a handover counts.
    """
    entry = event.before
    assert entry is not None
    if site.model.of(entry).ended or not _is_exported(site.exports, entry.name):
        return
    lately = site.now - PASSED_ON_WITHIN
    if any(it.timed_out.get(serial_of(entry), -inf) >= lately for it in site.gateways):
        return
    if site.reloaded_at < lately and not any(
        _last_lacked(site, gateway, serial_of(entry)) >= lately
        or entry.key not in gateway.observer.shown.get(event.node, ())
        for gateway in filter(is_healthy, site.gateways)
    ):
        raise failure(running_instances_stay, agent, f"{watch}: {event_in_words(event)}")


def _last_lacked(site: Site, gateway: Agent, serial: int) -> float:
    """Return when a gateway last removed a registration, or received it well after another did."""
    received = gateway.received.get(serial, -inf)
    first = min(it.received.get(serial, inf) for it in site.gateways)
    is_late = received - first > RECEIVED_LATE
    return max(gateway.dropped.get(serial, -inf), received if is_late else -inf)


def changes_arrive_in_time(agent: Agent, watch: Watch, site: Site, slack: float) -> None:
    """While one gateway on each side is healthy, a watcher soon sees each change and each death.

    A gateway that pauses times each silence anew, and a dead host is shown until it agrees.
    """
    true, behind = exports(site, watch.key), {}
    if true != watch.rows and site.now - site.reloaded_at > DEATH_WITHIN:
        for place in true.keys() | watch.rows.keys():
            entry, owner = true.get(place), site.agents[place[2]]
            if entry == watch.rows.get(place) or not (owner.dark or is_healthy(owner)):
                continue
            since = behind[place, entry] = watch.behind.get((place, entry), site.now)
            if owner.dark:
                since = max(since, *(gateway.unreachable for gateway in site.gateways))
            if site.now - since > slack + (DEATH_WITHIN if owner.dark else CHANGE_WITHIN):
                detail = f"{watch}: {place} has been {entry} for {site.now - since:.1f} s"
                raise failure(changes_arrive_in_time, agent, detail)
    watch.behind = behind


# ---- 4


def views_are_as_old_as_they_seem(agent: Agent, view: View, profile: WanProfile) -> None:
    """By its true age, no view is fresh beyond `stale_after` or shown beyond `hide_after` + 1."""
    age = (agent.world.now - agent.true_date(view.key)) * (1 - 2 * profile.mesh.skew)
    fresh = age > profile.stale_after and view.condition(agent.clock()) is Condition.FRESH
    if fresh or (view.size and age > profile.hide_after + 1):
        detail = f"{view.key} is {'fresh' if fresh else 'shown'} at the age of {age:.2f} s"
        raise failure(views_are_as_old_as_they_seem, agent, detail)


# ---- 5


def _apply(agent: Agent, watch: Watch, event: EntryEvent) -> None:
    about = event.entry or event.before
    assert about is not None
    place = about.name, about.id, event.node
    if watch.rows.pop(place, None) != event.before or event.entry == event.before:
        raise failure(events_replay_to_the_list, agent, f"{watch}: {event} does not follow")
    if event.entry is not None:
        watch.rows[place] = event.entry
    watch.events.append(event)


def events_replay_to_the_list(agent: Agent, watch: Watch) -> None:
    """The events of a watch lead to what a query lists."""
    assert watch.view is not None
    if (listed := rows_of(watch.view)) != watch.rows:
        raise failure(events_replay_to_the_list, agent, f"{watch}: {watch.differences(listed)}")


def exports(site: Site, key: ViewKey) -> Rows:
    """Return what a view should have: the exported entries of the hosts whose agents run."""
    return {
        (name, instance, host.name): registration.entry
        for host in site.hosts.values()
        if host.running
        for (kind, name, instance), registration in host.services.items()
        if kind is key.kind
        and (not key.name or key == ViewKey.of(site.name, kind, name))
        and _is_exported(site.exports, name)
    }


def differences(sites: Mapping[str, Site]) -> Iterator[str]:
    """Yield a text for each watch of a running agent that is stale, or differs from the exports."""
    for agent in (it for site in sites.values() for it in site.agents.values() if it.running):
        for watch in agent.watches:
            if watch.view is None or watch.view.condition(agent.clock()) is not Condition.FRESH:
                yield f"{agent}: {watch} is not fresh"
            elif lacking := watch.differences(exports(sites[watch.key.datacenter], watch.key)):
                yield f"{agent}: {watch} lacks {', '.join(map(event_in_words, lacking))}"


def ended_views_free_their_memory(agent: Agent) -> None:
    """The meter returns to zero, whether views are given up or end. This ends the federation."""
    federation = agent.federation
    assert federation is not None
    views = [*federation.views, *(federation.gateway.importer.shelf if federation.gateway else ())]
    meter, now = federation.importer.terms.meter, agent.clock()
    for view in views[::2]:
        view.fail(now)
    left = [view.weight for view in views[::2]]
    for watch in list(agent.watches):
        agent.unwatch(watch)
    for days in (1, 2, 3):  # askers are forgotten, then their views end
        federation.tick(now + days * 86_400, ready=True)
    if meter.used or any(left) or federation.views.tables:
        detail = f"{meter.used} bytes are counted, {left} in empty views"
        raise failure(ended_views_free_their_memory, agent, detail)


# ---- 6


def local_events_are_local(agent: Agent, event: EntryEvent) -> None:
    """The events of a replica are about the registrations of its own datacenter."""
    if event.entry is not None and not _is_of(agent.world.model, event.entry):
        raise failure(local_events_are_local, agent, event_in_words(event))


def only_exports_cross(agent: Agent, tell: Tell) -> None:
    """Each entry on the WAN is of the sender's datacenter, and matches its patterns."""
    assert agent.applied is not None
    for change in (change for update in tell.updates for change in update.changes):
        for entry, _ in change.steps.values():
            if entry is not None and not (
                _is_exported(agent.applied.services, entry.name)
                and _is_of(agent.world.model, entry)
            ):
                raise failure(only_exports_cross, agent, f"{entry}")


def only_gateways_are_asked(agent: Agent, effect: PollReceived) -> None:
    """Only gateways get an Ask."""
    if agent.role is None and isinstance(effect.message, PackedAsk):
        detail = f"{type(effect.message).__name__} from {effect.sender}"
        raise failure(only_gateways_are_asked, agent, detail)


def _is_exported(patterns: Iterable[str], name: str) -> bool:
    return any(fnmatchcase(name, pattern) for pattern in patterns)

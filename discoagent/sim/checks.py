"""The checks of safety, which must pass after every step, and of liveness.

After the faults all agents must agree with the model in time, then fall silent. A check that fails
raises `CheckFailed` with its name.
"""

from collections.abc import Callable

from discoagent.core import limits
from discoagent.core.effects import Effect, Emit, EntryEvent, NodeState
from discoagent.core.entry import Entry, Key, Kind
from discoagent.core.node import Node
from discoagent.core.peer import PRESENT, Peer
from discoagent.core.replica import Replica
from discoagent.sim import kept
from discoagent.sim.host import Cluster, Host
from discoagent.sim.model import CheckFailed, ModelReplica, WatcherPosition, members_of, serial_of
from discoagent.sim.reasons import (
    Step,
    additions_have_reasons,
    handovers_are_dated,
    kept_instances_serve,
    no_reachable_peer_is_taken_down,
    one_of_two_clones_remains,
    removals_have_reasons,
    the_dead_are_taken_down,
    verdicts_have_reasons,
)
from discoagent.sim.traffic import RuledHost, disagreement

WHOLE_EVERY = 40  # steps between two examinations of all nodes; more in large worlds
TOKEN_LIFE = 20  # events after which the position of a watcher is renewed
ON_ITS_WAY = 5.0  # an old report may bring a lost node back once
BACK_OFF_MAX = 30.0  # of exchanges: the longest time that one may wait after the faults
LOOKED_AT = 64  # agents on which all checks run at the end
NOISE = ("Digest", "DigestReply", "SyncRequest", "SyncChunk", "TrafficRules")
SMALL = 8  # in worlds of up to this size, each change is followed by the checks in `AS_A_WHOLE`


class Checks:
    """Runs the checks for one host: on the changed nodes, and now and then on all."""

    def __init__(self, world: Cluster, host: Host) -> None:
        self._world = world
        self._host = host
        self._since_whole = 0  # steps
        self._own_clock = 0

    def after(self, replica: Replica, effects: list[Effect]) -> None:
        """Run the checks after one step."""
        moved = replica.moved()
        if replica.own.clock != self._own_clock:
            self._own_clock = replica.own.clock
            moved.add(replica.id.node)
        held = members_of(replica).index.nodes
        self._since_whole += 1
        everywhere = self._since_whole > WHOLE_EVERY + len(held) ** 2 // 10
        if everywhere:
            self._since_whole = 0
        whole = everywhere or (bool(moved) and len(held) <= SMALL)
        step = Step(self._world, self._host, replica, effects, held if everywhere else moved)
        self._run(step, whole=whole)

    def all_there_is(self, replica: Replica) -> None:
        """Run all checks on all nodes."""
        held = members_of(replica).index.nodes
        self._run(Step(self._world, self._host, replica, [], held), whole=True)

    def _run(self, step: Step, *, whole: bool) -> None:
        for check in EACH_STEP:
            check(step)
        if step.names:
            for check in WHERE_MOVED:
                check(step)
        if whole:
            for check in AS_A_WHOLE:
                check(step)


# ---- the state


def chains_are_their_owners_history(step: Step) -> None:
    """The chain at clock c equals its owner's state at c."""
    for node in step.nodes():
        name, chain = node.name, node.chain
        own = chain is step.replica.own
        life = step.host.life if own else step.world.model.lives.get(chain.replica)
        check = chains_are_their_owners_history
        if life is None:
            raise step.fail(check, f"{chain.replica} never existed")
        if life.forked and not own:
            continue
        if chain.clock > life.clock or (own and chain.clock != life.clock):
            raise step.fail(check, f"{chain.replica} at {chain.clock}, its owner at {life.clock}")
        held, true = dict(chain.live()), life.state_at(chain.clock)
        if held != true:
            extra = {dot: held[dot] for dot in held if true.get(dot) != held[dot]}
            lacking = {dot: true[dot] for dot in true if held.get(dot) != true[dot]}
            detail = f"{name} at clock {chain.clock} has {extra}, lacks {lacking}"
            raise step.fail(check, detail)


def events_replay_to_what_is_shown(step: Step) -> None:
    """Replaying all events of the incarnation gives the visible entries."""
    for name in step.names:
        node = step.members.index.nodes.get(name)
        shown = {} if node is None else _shown(node)
        replayed = step.observer.shown.get(name, {})
        if shown != replayed:
            more = {key: shown[key] for key in shown if replayed.get(key) != shown[key]}
            less = {key: entry for key, entry in replayed.items() if key not in shown}
            detail = f"of {name}: shown without an event {more}, not shown {less}"
            raise step.fail(events_replay_to_what_is_shown, detail)


def _shown(node: Node) -> dict[Key, Entry]:
    """Return the visible entries of a node."""
    return {entry.key: entry for group in node.groups() for _, entry in node.group(group)}


def acknowledged_rules_are_applied(step: Step) -> None:
    """If a node's record shows its rules, exactly the instances that they pause are unusable."""
    host = step.host
    if isinstance(host, RuledHost) and host.has_acknowledged and (outdated := host.outdated()):
        raise step.fail(acknowledged_rules_are_applied, f"not to {outdated}")


def lookups_answer_what_is_shown(step: Step) -> None:
    """A lookup returns exactly the visible entries of all nodes."""
    found = [
        (row.node, row.entry)
        for kind in (Kind.SERVICE, Kind.PRESENCE)
        for row in step.replica.lookup(kind)
    ]
    shown = step.observer.shown
    wrong = [(node, entry) for node, entry in found if shown.get(node, {}).get(entry.key) != entry]
    if wrong or len(found) != sum(map(len, shown.values())):
        detail = f"{wrong} too much or wrong, {len(found)} in all"
        raise step.fail(lookups_answer_what_is_shown, detail)


def readings_tell_what_is_known(step: Step) -> None:
    """The other queries agree with the state of a node and with its visible entries."""
    now, replica, check = step.host.clock(), step.replica, readings_tell_what_is_known
    views = {view.replica.node: view for view in replica.members(now)}
    for peer in step.peers():
        name, state = peer.replica.node, peer.state
        shown = step.observer.shown.get(name, {})
        services = sum(kind is Kind.SERVICE for kind, _, _ in shown)
        view, case = views[name], replica.why(name, now)
        if case is None or case.state is not state or view.state is not state:
            raise step.fail(check, f"{name} is {state}, but users see {view}, {case}")
        if view.instances != services:
            raise step.fail(check, f"{view}, but {services} are shown")
        for (kind, service, instance), entry in shown.items():
            found = [row.entry for row in replica.find(kind, instance, service, name)]
            if found != [entry]:
                raise step.fail(check, f"{service}/{instance}@{name} is {entry}, found {found}")


def tokens_resume_exactly(step: Step) -> None:
    """If the core returns the events since a position, they lead exactly to the visible entries."""
    for node in step.nodes():
        if _forked(step, node):
            step.observer.tokens.pop(node.name, None)
            continue
        token, shown = step.observer.tokens.get(node.name), _shown(node)
        missed = None if token is None else step.replica.steps_since(node.name, token.position)
        if token and missed is not None and _replayed(token.shown, missed) != shown:
            detail = f"{node.name} from {token.position}: {missed} does not give {shown}"
            raise step.fail(tokens_resume_exactly, detail)
        if missed is None or len(missed) > TOKEN_LIFE:
            position = step.replica.position(node.name)
            step.observer.tokens.pop(node.name, None)
            if position is not None:
                step.observer.tokens[node.name] = WatcherPosition(position, shown)


def _replayed(shown: dict[Key, Entry], events: list[EntryEvent]) -> dict[Key, Entry]:
    """Return what a watcher sees after these events."""
    seen = dict(shown)
    for event in events:
        entry = event.entry or event.before
        assert entry is not None
        seen.pop(entry.key, None)
        if event.entry is not None:
            seen[entry.key] = entry
    return seen


def clocks_never_fall(step: Step) -> None:
    """The (incarnation, clock) at which a node is visible never decreases.

    This also holds if the node was down or forgotten in between, but not for a node that is known
    only by reports: once it is dropped, no trace of it remains.
    """
    peaks = step.observer.peaks
    for node in step.nodes():
        name, chain = node.name, node.chain
        at = (chain.replica.incarnation, chain.clock)
        peer = step.members.peers.get(name)
        if at >= peaks.get(name, (0, 0)):
            if peer is None or peer.has_made_contact:
                peaks[name] = at
        elif not (node.hidden or _forked(step, node)) and any(it.shown for it in chain):
            raise step.fail(clocks_never_fall, f"{name} fell from {peaks[name]} to {at}")


def _forked(step: Step, node: Node) -> bool:
    """Was the incarnation that is known of that node lived more than once?"""
    return step.world.model.lives[node.chain.replica].forked


def held_only_while_unsettled(step: Step) -> None:
    """No entry of a previous incarnation is visible once the current one is settled.

    (An entry that was added and removed within one net delta is held until then.)
    """
    for peer in step.peers():
        held = peer.node.held
        if not held:
            continue
        chain = peer.node.chain
        life = step.world.model.lives[chain.replica]
        if life.settled(chain.clock) and not life.forked:
            raise step.fail(held_only_while_unsettled, f"{chain.replica} is settled, held: {held}")


def invariants_hold(step: Step) -> None:
    """The invariants of the replica itself hold."""
    step.replica.check()


def sizes_are_bounded(step: Step) -> None:
    """The lists of waiting deltas and of forgotten nodes stay within their limits."""
    for chain in (node.chain for node in step.nodes()):
        if len(chain._tail) > limits.TAIL_MAX:  # noqa: SLF001
            raise step.fail(sizes_are_bounded, f"{chain.replica}: a tail of {len(chain._tail)}")  # noqa: SLF001
    if len(step.members.forgotten) > limits.FORGOTTEN_MAX:
        raise step.fail(sizes_are_bounded, f"{len(step.members.forgotten)} forgotten members")


def chains_need_no_second_try(step: Step) -> None:
    """No heartbeat of an owner ever had a different hash than our chain at the same clock."""
    if step.replica.counters["chain-hash"] and not step.world.model.forked:
        raise step.fail(chains_need_no_second_try, "a chain was fetched again because of its hash")


# ---- events


def events_change_something(step: Step) -> None:
    """Each event continues from the visible state, and an ended registration never returns."""
    observer, check = step.observer, events_change_something
    for effect in step.effects:
        if not isinstance(effect, Emit):
            continue
        event = effect.event
        entry = event.entry or event.before
        assert entry is not None
        shown = observer.shown.setdefault(event.node, {})
        if shown.get(entry.key) != event.before:
            raise step.fail(check, f"{event}, but before it was {shown.get(entry.key)}")
        if event.entry == event.before:
            raise step.fail(check, f"nothing changed: {event}")
        observer.events.append(event)
        if event.entry is None:
            del shown[entry.key]
            if not shown:
                del observer.shown[event.node]
            continue
        shown[entry.key] = event.entry
        buried = serial_of(event.entry) in observer.buried
        if buried and not step.world.model.of(event.entry).rewound:
            raise step.fail(check, f"it had ended, and returns: {event}")


def lives_are_real(step: Step) -> None:
    """Every known incarnation of a peer really existed."""
    for peer in step.peers():
        _real(step, peer)


def _real(step: Step, peer: Peer) -> ModelReplica:
    life = step.world.model.lives.get(peer.replica)
    if life is None:
        raise step.fail(lives_are_real, f"{peer.replica} never existed")
    return life


EACH_STEP: tuple[Callable[[Step], None], ...] = (
    events_change_something,
    removals_have_reasons,
    kept_instances_serve,
    additions_have_reasons,
    verdicts_have_reasons,
    no_reachable_peer_is_taken_down,
    lives_are_real,
    one_of_two_clones_remains,
    chains_need_no_second_try,
    acknowledged_rules_are_applied,
)
WHERE_MOVED: tuple[Callable[[Step], None], ...] = (
    handovers_are_dated,
    chains_are_their_owners_history,
    events_replay_to_what_is_shown,
    clocks_never_fall,
    held_only_while_unsettled,
    sizes_are_bounded,
)
AS_A_WHOLE: tuple[Callable[[Step], None], ...] = (
    the_dead_are_taken_down,
    lookups_answer_what_is_shown,
    readings_tell_what_is_known,
    tokens_resume_exactly,
    invariants_hold,
)


# ---- liveness


def settle(world: Cluster) -> float:
    """End all faults and require agreement, then silence; return the seconds until agreement."""
    world.say("", "all faults end")
    world.network.settle()
    for host in world.hosts.values():
        host.resume()
    timings = {host.timing for host in world.hosts.values()}
    within = max(it.restart_grace + it.down_after for it in timings) + BACK_OFF_MAX + 10
    within += world.network.backlog()  # changes may have outpaced a narrow link
    began = world.now
    while True:
        _end_unreachable_clones(world)
        taken, wrong = world.now - began, agreement(world)
        if wrong is not None:
            if taken > within:
                raise CheckFailed("agreement", "world", f"{within} s after the faults: {wrong}")
            world.run(0.25)
            continue
        world.run(ON_ITS_WAY + world.network.backlog())
        if agreement(world) is None:
            break
    demand_silence(world, world.profile.quiet)
    _check_all_there_is(world)
    return taken


def _end_unreachable_clones(world: Cluster) -> None:
    """End each clone that is configured to advertise an original whose agent does not run.

    No rule can make it reachable: it reports that to its operator.
    """
    for host in world.hosts.values():
        if host.advertise and host.misplaced and not world.hosts[host.node].running:
            host.end()


def _check_all_there_is(world: Cluster) -> None:
    """Run all checks on each agent; in a large world, on some."""
    for name in world.names[:: 1 + len(world.names) // LOOKED_AT]:
        host = world.hosts[name]
        if host.replica is not None:
            Checks(world, host).all_there_is(host.replica)


def demand_silence(world: Cluster, seconds: float) -> None:
    """Require that nothing happens for a while: no event, no exchange, no sync.

    Only a request to forget a node may expire. That is a change, which a peer may have to fetch.
    """
    events = {name: len(host.observer.events) for name, host in world.hosts.items()}
    requests = _forget_requests(world)
    noise = {kind: world.sent.get(kind, 0) for kind in NOISE}
    world.run(seconds)
    for name, host in world.hosts.items():
        if len(host.observer.events) != events[name]:
            raise CheckFailed("silence", name, f"{host.observer.events[events[name] :]}")
    now = {kind: world.sent.get(kind, 0) for kind in NOISE}
    if now != noise and _forget_requests(world) == requests:
        raise CheckFailed("silence", "world", f"sent {noise} before, {now} after")


def _forget_requests(world: Cluster) -> int:
    return sum(len(host.forget_requests) for host in world.hosts.values())


def agreement(world: Cluster) -> str | None:
    """Return a difference between a running agent and the model; None if there is none."""
    running = [host for _, host in sorted(world.hosts.items()) if host.running]
    if len({host.node for host in running}) < len(running):
        return f"a host and its clone both run, of {[host.name for host in running]}"
    true: dict[str, dict[Key, Entry]] = {}
    for host in running:
        if host.services:
            entries = {key: registration.entry for key, registration in host.services.items()}
            true[host.node] = entries
    for host in running:
        assert host.replica is not None
        wrong = _disagrees(host, host.replica, running) or _shows_wrong(host, host.replica, true)
        if wrong is not None:
            return f"{host.replica.id}: {wrong}"
    return disagreement(running)


def _disagrees(host: Host, replica: Replica, running: list[Host]) -> str | None:  # noqa: C901, PLR0911 - one line a rule
    if host.seeds and not replica.ready and len(running) > 1:
        return "not ready"
    if host.misplaced and (len(running) > 1 or host.world.profile.stale_addresses):
        return "it advertises an address that its host no longer has"
    members = members_of(replica)
    for other in running:
        if other is host:
            continue
        peer = members.peers.get(other.node)
        assert other.replica is not None
        if peer is None or peer.replica != other.replica.id:
            return f"{other.replica.id} is known as {peer.replica if peer else None}"
        if peer.state is not NodeState.ALIVE:
            return f"{other.name} is {peer.state}"
        if peer.node.chain.clock != other.replica.own.clock:
            return f"{other.name} at {peer.node.chain.clock}, not {other.replica.own.clock}"
    names = {other.node for other in running}
    for peer in members.peers.values():
        if peer.replica.node not in names and peer.state in PRESENT:
            return f"{peer.replica} is gone, and {peer.state}"
    return None


def _shows_wrong(host: Host, replica: Replica, true: dict[str, dict[Key, Entry]]) -> str | None:
    """Compare with the entries of running agents, and with the kept instances that still serve."""
    shown, true = host.observer.shown, dict(true)
    for node, it in kept.kept_instances(replica):
        if kept.is_reachable(host, replica, node, it) and not kept.is_superseded(host, replica, it):
            true[node] = {**true.get(node, {}), it.key: it}
    if shown == true:
        return None
    more = sorted(_beyond(shown, true))
    less = sorted(_beyond(true, shown))
    return f"shows {more} too much or wrong, {less} not"


def _beyond(some: dict[str, dict[Key, Entry]], others: dict[str, dict[Key, Entry]]) -> list[str]:
    """Return the entries in `some` that are missing or different in `others`."""
    return [
        f"{key[1]}/{key[2]}@{node}"
        for node, entries in some.items()
        for key, entry in entries.items()
        if others.get(node, {}).get(key) != entry
    ]

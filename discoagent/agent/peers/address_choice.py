"""The rules for the address that a node advertises. Pure: `own_address.py` collects the facts.

The first rule in `_RULES` that applies decides. The rules run at the start, when the agent finds
hosts or meets its first peer, when a peer cannot reach it, and when the host loses the address.

A *source* is this host's address on the route to another host. A host is *found* if its beacon or
its Hello has arrived, or if the command in `join` has printed it.

What the rules amount to:

- With `beacon` or `exec=`, the agent prefers a network in which it finds its cluster, and among
  several the one with the default route. It prefers a stable IPv6 address to a temporary one.
- Without a route to a seed or peer, it takes the default route, a link-local IPv4 address, and then
  loopback. With the last two, it keeps looking for a better address. A link-local address is kept
  after DHCP, until a peer cannot reach it or all peers have moved.
- A node that has had a peer keeps its address, also over a restart. It may move if the route to its
  seed changes, if peers cannot reach it, or if it has long been alone and finds its cluster in
  another network. If it had to leave the network with the default route, it returns when its
  cluster is there again, unless its agent was restarted meanwhile.
- A host that shares only a secondary network with its peers stays down, so that one host cannot
  move all services to, say, the storage network.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple

from discoagent.endpoints import is_link_local, is_loopback, is_wildcard

ALONE_SECONDS = 15.0  # without a peer; then found hosts may move the address again
LISTEN_SECONDS = 1.5  # an agent without peers sends its beacon on all networks within this time


class Reason(Enum):
    """The rule that has chosen an address."""

    CONFIGURED = auto()
    STORED = auto()  # the previous run of the agent had it
    SEED = auto()
    PEERS = auto()
    FOUND = auto()
    REPORT = auto()
    FALLBACK = auto()


class Choice(NamedTuple):
    """An address to advertise, and the rule that chose it.

    A *stand-in* replaces an address in the cluster's usual network. The node gives it up when that
    network is back.
    """

    host: str
    reason: Reason
    is_stand_in: bool = False


class Undecided(Enum):
    """The reason why no address can be chosen yet."""

    LISTEN = auto()  # wait: the cluster's beacons may still arrive on a better network
    NO_ROUTE = auto()


class Route(NamedTuple):
    """The route to another host. `source` is this host's address on it."""

    source: str
    is_direct: bool = True  # no router is between the two hosts


class Peer(NamedTuple):
    """A present or remembered peer to which this host has a route."""

    route: Route
    is_present: bool = False
    reports_us_down: bool = False  # it says that it cannot reach this node
    has_caused_move: bool = False  # such a report of it has already changed the address


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """Everything on which the choice of the advertised address depends."""

    # The settings.
    bind: str
    advertise: str | None = None
    has_seeds: bool = False
    has_join_sources: bool = False  # `join` has `beacon` or `exec=`
    has_beacon: bool = False
    # The host.
    default_source: str | None = None  # this host's address on the default route
    interface_addresses: Sequence[str] = ()  # only of the interfaces that can broadcast
    # The other hosts.
    seed_routes: Sequence[Route] = ()  # in the order of `join`
    address_towards_local_seed: str | None = None  # for a seed that is on this host
    peers: Sequence[Peer] = ()
    found_routes: Sequence[Route] = ()  # to the hosts that were found recently
    # The past.
    current_choice: Choice | None = None
    has_lost_address: bool = False  # the host no longer has the current address
    has_joined: bool = False  # the node has had a peer, and the choice has taken it into account
    seconds_alone: float | None = 0.0  # since the last peer; None while one is present
    seconds_listened: float = 0.0  # for which `choose` has kept answering LISTEN

    @property
    def usable_choice(self) -> Choice | None:
        """The current choice; None if the host has lost that address, or it is on loopback."""
        usable = (
            self.current_choice
            and not self.has_lost_address
            and not is_loopback(self.current_choice.host)
        )
        return self.current_choice if usable else None

    @property
    def usable_host(self) -> str | None:
        """The address of `usable_choice`."""
        current = self.usable_choice
        return None if current is None else current.host

    @property
    def has_lost_original_address(self) -> bool:
        """True if the node has lost the address by which its peers knew it."""
        return self.has_joined and bool(
            self.current_choice and (self.has_lost_address or self.current_choice.is_stand_in)
        )

    @property
    def has_long_been_alone(self) -> bool:
        """True after `ALONE_SECONDS` without a peer: the remembered peers may have moved."""
        return self.seconds_alone is not None and self.seconds_alone >= ALONE_SECONDS


def choose(facts: Facts) -> Choice | Undecided:
    """Return the address to advertise, by the first rule that applies."""
    return next(filter(None, (rule(facts) for rule in _RULES)), Undecided.NO_ROUTE)


def _configured(facts: Facts) -> Choice | None:
    if facts.advertise is None and is_wildcard(facts.bind):
        return None
    return Choice(facts.advertise or facts.bind, Reason.CONFIGURED)


def _towards_seed(facts: Facts) -> Choice | None:
    """Take the source of the route to the first seed.

    If `join` also has a beacon or a command, the seed may be out of date. It then counts only until
    the node has joined, or has long been alone.
    """
    outdated = facts.has_join_sources and (facts.has_joined or facts.has_long_been_alone)
    return (
        Choice(facts.seed_routes[0].source, Reason.SEED)
        if facts.seed_routes and not outdated
        else None
    )


def _return_to_cluster_network(facts: Facts) -> Choice | None:
    """Replace a lost address or its stand-in by one in the network of the peers."""
    if not facts.has_lost_original_address:
        return None
    current = facts.usable_choice
    routes = [it.route for it in facts.peers if it.is_present or facts.seconds_alone is not None]
    # If the whole cluster has moved to a spare network, no peer can lead it back. So a node that
    # moved because it found hosts on the spare network returns once it finds some on the usual one.
    found_routes = facts.found_routes if current and current.reason is Reason.FOUND else ()
    if facts.default_source and Route(facts.default_source) in (*routes, *found_routes):
        return Choice(facts.default_source, Reason.PEERS)
    peers_source = _most_common_source(routes)
    if (
        peers_source is None
        or Route(peers_source) not in routes
        or (current and Route(current.host) in routes)
    ):
        return None
    return Choice(peers_source, Reason.PEERS, is_stand_in=current is None)


def _towards_found_hosts(facts: Facts) -> Choice | Undecided | None:
    """Take the network in which the cluster was found, if the peers give no better one."""
    routes = _current_found_routes(facts)
    if not routes or not _is_searching(facts):
        return None
    current = facts.usable_choice
    if current is not None and facts.has_joined:
        if any(it.source == current.host for it in routes):
            return current
        if not current.is_stand_in and not facts.has_long_been_alone:
            return _wait_for_known_peers(facts)
    best = _best_source(facts, routes)
    if not _may_hear_better_network(facts, best):
        return Choice(best, Reason.FOUND, is_stand_in=facts.has_joined)
    if current == Choice(best, Reason.FOUND):
        return current
    return Undecided.LISTEN


def _current_found_routes(facts: Facts) -> Sequence[Route]:
    """Return the routes to the found hosts; with a beacon, only the direct ones if there are any.

    A broadcast crosses no router. So if a sender is behind a router now, it was heard before the
    network was renumbered.
    """
    direct = [it for it in facts.found_routes if it.is_direct]
    return direct if direct and facts.has_beacon else facts.found_routes


def _wait_for_known_peers(facts: Facts) -> Undecided | None:
    """Postpone the choice if a beacon has found hosts, but none in a network of the known peers.

    The known peers may still answer. Until then, the found hosts must not learn an address that may
    change.
    """
    has_found_a_peer = any(
        it.route.is_direct and it.route in facts.found_routes for it in facts.peers
    )
    if facts.has_beacon and not has_found_a_peer:
        return Undecided.LISTEN
    return None


def _best_source(facts: Facts, routes: Sequence[Route]) -> str:
    """Prefer the default route, then the commonest source, and a link-local one last."""
    if facts.default_source is not None and Route(facts.default_source) in routes:
        return facts.default_source
    routable = [it for it in routes if not is_link_local(it.source)]
    best = _most_common_source(routable or routes, facts.usable_host)
    assert best is not None
    return best


def _may_hear_better_network(facts: Facts, best: str) -> bool:
    """Return whether the cluster's beacons may still arrive on another network."""
    if not facts.has_beacon or facts.seconds_listened >= LISTEN_SECONDS:
        return False
    would_move = facts.usable_choice is not None and facts.has_joined
    if best == facts.default_source and not would_move:
        return False
    return any(it != best and not is_link_local(it) for it in facts.interface_addresses)


def _is_searching(facts: Facts) -> bool:
    """Return whether the found hosts may decide the address, because no peer does."""
    current = facts.usable_choice
    if current is None or not facts.has_joined:
        return True
    # If the absent peers were in this node's own network, that network is only partitioned.
    # The node's services must not move to another network for that.
    is_split = any(it.route == Route(current.host) for it in facts.peers)
    return facts.seconds_alone is not None and not is_split


def _towards_reporting_peers(facts: Facts) -> Choice | None:
    """Take the source of the route to the peers that cannot reach this node.

    The node follows each peer's report only once. Otherwise peers in separate networks would move
    the address back and forth without end. A further report moves it only towards most peers.
    """
    reporting = [it for it in facts.peers if it.reports_us_down]
    if not reporting or _ignores_reports(facts, reporting):
        return None
    host = _most_common_source(it.route for it in reporting if not it.has_caused_move)
    if host is None:
        host = _source_of_most_peers(facts)
    if host is None or host == facts.usable_host:
        return None
    return Choice(
        host, Reason.REPORT, is_stand_in=facts.has_beacon and host != facts.default_source
    )


def _ignores_reports(facts: Facts, reporting: Sequence[Peer]) -> bool:
    """Return whether the address stays although these peers cannot reach it.

    With a beacon, one host that has lost its usual network must not draw all others into a spare
    one.
    """
    host = facts.usable_host
    if host is None or not facts.has_beacon:
        return False
    # A link-local address is only a last resort. Leave it for a peer that has no such address.
    if is_link_local(host) and not all(is_link_local(it.route.source) for it in reporting):
        return False
    is_reached = any(it.is_present and not it.reports_us_down for it in facts.peers)
    return is_reached or Route(host) in facts.found_routes


def _source_of_most_peers(facts: Facts) -> str | None:
    """Return the source of the routes to most peers; None unless at least two peers share it."""
    host = _most_common_source((it.route for it in facts.peers), facts.usable_host)
    if sum(it.route.source == host for it in facts.peers) < 2:
        return None
    return host


def _keep_current(facts: Facts) -> Choice | None:
    """Keep the address of a node that has joined.

    A stand-in or a link-local address is kept only while it is on the route to a peer.
    """
    current = facts.usable_choice
    if current is None or not facts.has_joined:
        return None
    is_temporary = current.is_stand_in or is_link_local(current.host)
    in_use = any(it.route.source == current.host for it in facts.peers)
    return current if in_use or not is_temporary else None


def _first_available(facts: Facts) -> Choice | None:
    """Take the source towards a seed or the peers, else the default route or a last resort."""
    candidates = [
        (facts.seed_routes[0].source if facts.seed_routes else None, Reason.SEED),
        (_most_common_source((it.route for it in facts.peers), facts.default_source), Reason.PEERS),
        (facts.address_towards_local_seed, Reason.SEED),
        (facts.default_source, Reason.FALLBACK),
    ]
    # With only seeds in `join`, there is no last resort: the agent waits for the route to a seed.
    if facts.has_join_sources or not facts.has_seeds:
        candidates += [
            (min(filter(is_link_local, facts.interface_addresses), default=None), Reason.FALLBACK),
            ("::1" if ":" in facts.bind else "127.0.0.1", Reason.FALLBACK),
        ]
    return next(
        (Choice(host, why, facts.has_lost_original_address) for host, why in candidates if host),
        None,
    )


def _most_common_source(routes: Iterable[Route], preferred: str | None = None) -> str | None:
    """Return the most common source of these routes.

    A tie goes to `preferred`, and then by the address, so it never depends on the order in which
    hosts were heard.
    """
    counts = Counter(it.source for it in routes)
    return min(counts, key=lambda it: (-counts[it], it != preferred, it), default=None)


_RULES: tuple[Callable[[Facts], Choice | Undecided | None], ...] = (
    _configured,
    _towards_seed,
    _return_to_cluster_network,
    _towards_found_hosts,
    _towards_reporting_peers,
    _keep_current,
    _first_available,
)

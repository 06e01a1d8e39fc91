"""Which address a node advertises. Pure: `own_address` collects the facts, and keeps the result.

`_RULES` has the order. They are applied at the start, when the agent finds hosts or meets its first
peer, when a peer cannot reach it, and when the host loses the address.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple

from discoagent.endpoints import is_link_local, is_loopback, is_wildcard

ALONE_SECONDS = 15.0  # without a peer, after which the hosts that were found count again
LISTEN_SECONDS = 1.5  # an agent without peers sends on all its networks within this time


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
    """An address. A `stand_in` replaces one that was lost, and yields when that network is back."""

    host: str
    reason: Reason
    stand_in: bool = False


class Undecided(Enum):
    """Why there is no choice yet."""

    LISTEN = auto()  # the cluster may still be heard on a better network
    NO_ROUTE = auto()


class Route(NamedTuple):
    """This host's address on the route to another host; `direct` if no router is between them."""

    source: str
    direct: bool = True


class Peer(NamedTuple):
    """A present or remembered peer to which there is a route.

    It `reports` that it cannot reach this node. It was `obeyed` if such a report has moved the
    address before.
    """

    route: Route
    present: bool = False
    reports: bool = False
    obeyed: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """Everything on which the address depends."""

    # The settings.
    bind: str
    advertise: str | None = None
    has_seeds: bool = False
    has_sources: bool = False  # `join` has `beacon` or `exec=`
    has_beacon: bool = False
    # The host.
    default: str | None = None  # its address on the default route
    interfaces: Sequence[str] = ()  # the addresses of those that can broadcast
    # The other hosts.
    seeds: Sequence[Route] = ()  # in the order of `join`
    local_seed: str | None = None  # the address on the route to a seed on this host
    peers: Sequence[Peer] = ()
    found: Sequence[Route] = ()  # to the hosts that were lately heard or printed
    # The past.
    current: Choice | None = None
    is_lost: bool = False  # the host no longer has the current address
    has_joined: bool = False  # the node has had a peer with a part in the choice
    alone_for: float | None = 0.0  # seconds; None while a peer is present
    listened_for: float = 0.0  # seconds since the first of consecutive answers LISTEN

    @property
    def held(self) -> Choice | None:
        """The current choice, if other hosts can still use it."""
        usable = self.current and not self.is_lost and not is_loopback(self.current.host)
        return self.current if usable else None

    @property
    def held_host(self) -> str | None:
        """The address of `held`."""
        held = self.held
        return None if held is None else held.host

    @property
    def is_displaced(self) -> bool:
        """True if the node has lost the address by which its peers knew it."""
        return self.has_joined and bool(self.current and (self.is_lost or self.current.stand_in))

    @property
    def is_long_alone(self) -> bool:
        """True if the remembered peers may be gone from their addresses."""
        return self.alone_for is not None and self.alone_for >= ALONE_SECONDS


def choose(facts: Facts) -> Choice | Undecided:
    """Return the address to advertise, by the first rule that applies."""
    return next(filter(None, (rule(facts) for rule in _RULES)), Undecided.NO_ROUTE)


def _configured(facts: Facts) -> Choice | None:
    if facts.advertise is None and is_wildcard(facts.bind):
        return None
    return Choice(facts.advertise or facts.bind, Reason.CONFIGURED)


def _seed_first(facts: Facts) -> Choice | None:
    """Follow a seed. Beside a source it may be out of date, so it guides only the first start."""
    outdated = facts.has_sources and (facts.has_joined or facts.is_long_alone)
    return Choice(facts.seeds[0].source, Reason.SEED) if facts.seeds and not outdated else None


def _back_to_the_cluster(facts: Facts) -> Choice | None:
    """Replace a lost address or its stand-in by one in the network of the peers."""
    if not facts.is_displaced:
        return None
    held = facts.held
    routes = [it.route for it in facts.peers if it.present or facts.alone_for is not None]
    # Of hosts that have all moved to a spare network, those that went first also return first.
    heard = facts.found if held and held.reason is Reason.FOUND else ()
    if facts.default and Route(facts.default) in (*routes, *heard):
        return Choice(facts.default, Reason.PEERS)
    home = _commonest(routes)
    if home is None or Route(home) not in routes or (held and Route(held.host) in routes):
        return None
    return Choice(home, Reason.PEERS, stand_in=held is None)


def _towards_found_hosts(facts: Facts) -> Choice | Undecided | None:
    """Take the network in which the cluster was found, if the peers give no better one."""
    routes = _found_routes(facts)
    if not routes or not _is_searching(facts):
        return None
    held = facts.held
    if held is not None and facts.has_joined:
        if any(it.source == held.host for it in routes):
            return held
        if not held.stand_in and not facts.is_long_alone:
            return _while_peers_may_answer(facts)
    best = _best_source(facts, routes)
    if not _may_hear_better(facts, best):
        return Choice(best, Reason.FOUND, stand_in=facts.has_joined)
    if held == Choice(best, Reason.FOUND):
        return held
    return Undecided.LISTEN


def _found_routes(facts: Facts) -> Sequence[Route]:
    """A broadcast crosses no router, so a routed sender was heard before a renumbering."""
    direct = [it for it in facts.found if it.direct]
    return direct if direct and facts.has_beacon else facts.found


def _while_peers_may_answer(facts: Facts) -> Undecided | None:
    """Hosts that a beacon has found must not learn a doubtful address, unless they are peers."""
    has_found_a_peer = any(it.route.direct and it.route in facts.found for it in facts.peers)
    if facts.has_beacon and not has_found_a_peer:
        return Undecided.LISTEN
    return None


def _best_source(facts: Facts, routes: Sequence[Route]) -> str:
    """Prefer the default route, then the commonest source, and a link-local one last."""
    if facts.default is not None and Route(facts.default) in routes:
        return facts.default
    routable = [it for it in routes if not is_link_local(it.source)]
    best = _commonest(routable or routes, facts.held_host)
    assert best is not None
    return best


def _may_hear_better(facts: Facts, best: str) -> bool:
    """Return whether the cluster's beacons may still arrive on another network."""
    if not facts.has_beacon or facts.listened_for >= LISTEN_SECONDS:
        return False
    would_move = facts.held is not None and facts.has_joined
    if best == facts.default and not would_move:
        return False
    return any(it != best and not is_link_local(it) for it in facts.interfaces)


def _is_searching(facts: Facts) -> bool:
    held = facts.held
    if held is None or not facts.has_joined:
        return True
    # If the peers were in this very network, it is only split. Services must not leave it for that.
    is_split = any(it.route == Route(held.host) for it in facts.peers)
    return facts.alone_for is not None and not is_split


def _towards_reporting_peers(facts: Facts) -> Choice | None:
    """Move for peers that cannot reach this node; for each only once, or it would never end."""
    reporting = [it for it in facts.peers if it.reports]
    if not reporting or _stays_despite(facts, reporting):
        return None
    host = _commonest(it.route for it in reporting if not it.obeyed)
    if host is None:
        host = _source_of_most_peers(facts)
    if host is None or host == facts.held_host:
        return None
    return Choice(host, Reason.REPORT, stand_in=facts.has_beacon and host != facts.default)


def _stays_despite(facts: Facts, reporting: Sequence[Peer]) -> bool:
    """One host that lacks its usual network must not draw the others into a spare one."""
    host = facts.held_host
    if host is None or not facts.has_beacon:
        return False
    # A link-local address was only the last choice, and a newcomer may have none.
    if is_link_local(host) and not all(is_link_local(it.route.source) for it in reporting):
        return False
    is_reached = any(it.present and not it.reports for it in facts.peers)
    return is_reached or Route(host) in facts.found


def _source_of_most_peers(facts: Facts) -> str | None:
    """Of peers in separate networks, most of them win, but never a single one."""
    host = _commonest((it.route for it in facts.peers), facts.held_host)
    if sum(it.route.source == host for it in facts.peers) < 2:
        return None
    return host


def _keep(facts: Facts) -> Choice | None:
    """Keep the address of a node that has joined; a makeshift only if it leads to a peer."""
    held = facts.held
    if held is None or not facts.has_joined:
        return None
    is_makeshift = held.stand_in or is_link_local(held.host)
    in_use = any(it.route.source == held.host for it in facts.peers)
    return held if in_use or not is_makeshift else None


def _first_route(facts: Facts) -> Choice | None:
    candidates = [
        (facts.seeds[0].source if facts.seeds else None, Reason.SEED),
        (_commonest((it.route for it in facts.peers), facts.default), Reason.PEERS),
        (facts.local_seed, Reason.SEED),
        (facts.default, Reason.FALLBACK),
    ]
    if facts.has_sources or not facts.has_seeds:  # else the agent waits for the route to a seed
        candidates += [
            (min(filter(is_link_local, facts.interfaces), default=None), Reason.FALLBACK),
            ("::1" if ":" in facts.bind else "127.0.0.1", Reason.FALLBACK),
        ]
    return next((Choice(host, why, facts.is_displaced) for host, why in candidates if host), None)


def _commonest(routes: Iterable[Route], favourite: str | None = None) -> str | None:
    """Return the commonest source. No tie depends on the order in which hosts were heard."""
    counts = Counter(it.source for it in routes)
    return min(counts, key=lambda it: (-counts[it], it != favourite, it), default=None)


_RULES: tuple[Callable[[Facts], Choice | Undecided | None], ...] = (
    _configured,
    _seed_first,
    _back_to_the_cluster,
    _towards_found_hosts,
    _towards_reporting_peers,
    _keep,
    _first_route,
)

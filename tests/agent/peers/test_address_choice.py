"""The address that a node advertises, as a table of cases. `tests/lab` has hosts with networks."""

from dataclasses import replace

import pytest

from discoagent.agent.peers.address_choice import (
    ALONE_SECONDS,
    LISTEN_SECONDS,
    Choice,
    Facts,
    Peer,
    Reason,
    Route,
    Undecided,
    choose,
)

# The addresses of this host. The default route leaves from LAN, unless a case says otherwise.
LAN, STORAGE, OLD = "192.168.1.1", "10.50.0.1", "10.77.0.1"
DOCKER, LINK, SIX, LOOPBACK = "172.17.0.1", "169.254.7.1", "fd77::1", "127.0.0.1"
ON_LAN, ON_STORAGE, ON_LINK = Route(LAN), Route(STORAGE), Route(LINK)
ROUTED = Route(LAN, is_direct=False)
LISTEN, NO_ROUTE = Undecided.LISTEN, Undecided.NO_ROUTE

PLAIN = Facts(bind="0.0.0.0", default_source=LAN, interface_addresses=(LAN, STORAGE, DOCKER))
SEEDED = replace(PLAIN, has_seeds=True)
EXEC = replace(PLAIN, has_join_sources=True)
BEACON = replace(EXEC, has_beacon=True)
NEW = replace(BEACON, current_choice=Choice(LAN, Reason.FALLBACK))

LISTENED = {"seconds_listened": LISTEN_SECONDS}
LONG_ALONE = {"seconds_alone": ALONE_SECONDS, **LISTENED}
BARE = {"default_source": None}
LOST = {"current_choice": Choice(OLD, Reason.STORED), "has_joined": True, "has_lost_address": True}


def at(host, reason=Reason.STORED, *, is_stand_in=False):
    """Return the facts of a node that has had peers at this address."""
    return {"current_choice": Choice(host, reason, is_stand_in), "has_joined": True}


def remembers(*routes):
    return {"peers": [Peer(it) for it in routes]}


def sees(*routes, reporting=(), obeyed=()):
    """Return the facts of present peers: content ones, and those that cannot reach the node."""
    peers = [Peer(it, is_present=True) for it in routes]
    peers += [Peer(it, is_present=True, reports_us_down=True) for it in reporting]
    peers += [
        Peer(it, is_present=True, reports_us_down=True, has_caused_move=True) for it in obeyed
    ]
    return {"peers": peers, "seconds_alone": None}


def hears(*routes):
    return {"found_routes": routes}


def seeds(*routes):
    return {"seed_routes": routes, "has_seeds": True}


def stand_in(host):
    return host, "stand-in"


SPARE = at(STORAGE, Reason.FOUND, is_stand_in=True)
ONLY_LINK = {"default_source": None, "interface_addresses": [LINK]}

# The name of a case, the host, what differs there, and the result.
CASES = [
    # The settings.
    ("advertise", BEACON, [{"advertise": "nat.example"}, LOST, hears(ON_LAN)], "nat.example"),
    ("advertise before bind", PLAIN, [{"advertise": OLD, "bind": LAN}], OLD),
    ("bind", BEACON, [{"bind": STORAGE}, at(LAN), hears(ON_LAN), seeds(ON_LAN)], STORAGE),
    # A first start.
    ("the default route", PLAIN, [], LAN),
    ("no route, and no guess at docker0", PLAIN, [BARE], LOOPBACK),
    ("no route in IPv6", PLAIN, [BARE, {"bind": "::"}], "::1"),
    ("link-local before loopback", BEACON, [ONLY_LINK], LINK),
    ("link-local after the default route", BEACON, [{"interface_addresses": [LINK, LAN]}], LAN),
    ("the first seed", PLAIN, [seeds(ON_STORAGE, ON_LAN)], STORAGE),
    ("a seed in IPv6", PLAIN, [{"bind": "::"}, seeds(Route(SIX, is_direct=False))], SIX),
    ("a seed on this host", SEEDED, [{"address_towards_local_seed": LOOPBACK}], LOOPBACK),
    ("a seed without a route", SEEDED, [ONLY_LINK], NO_ROUTE),
    ("the same beside a source", BEACON, [BARE, seeds()], LOOPBACK),
    ("the first peer", PLAIN, [{"current_choice": NEW.current_choice}, sees(ON_STORAGE)], STORAGE),
    # A new agent finds hosts.
    ("heard on both", NEW, [hears(ON_STORAGE, ON_STORAGE, ON_LAN)], LAN),
    ("heard on storage first", NEW, [hears(ON_STORAGE)], LISTEN),
    ("heard only on storage", NEW, [hears(ON_STORAGE), LISTENED], STORAGE),
    (
        "it has chosen",
        NEW,
        [{"current_choice": Choice(STORAGE, Reason.FOUND)}, hears(ON_STORAGE)],
        STORAGE,
    ),
    ("one network", NEW, [BARE, {"interface_addresses": [STORAGE]}, hears(ON_STORAGE)], STORAGE),
    ("no default route", BEACON, [BARE, hears(ON_LAN, ON_STORAGE), LISTENED], STORAGE),
    ("heard on link-local", BEACON, [ONLY_LINK, hears(ON_LINK)], LINK),
    ("link-local last", BEACON, [BARE, hears(ON_LINK, ON_LINK, ON_STORAGE), LISTENED], STORAGE),
    ("DHCP after link-local", BEACON, [{"current_choice": Choice(LINK, Reason.FALLBACK)}], LAN),
    ("most printed hosts", EXEC, [hears(ROUTED, ON_STORAGE, ON_STORAGE)], STORAGE),
    ("printed hosts behind a router", EXEC, [hears(ROUTED, ROUTED, Route(DOCKER))], LAN),
    ("a seed before a beacon", NEW, [seeds(ROUTED), hears(ON_STORAGE), LISTENED], LAN),
    ("but not for ever", NEW, [seeds(ROUTED), hears(ON_STORAGE), LONG_ALONE], STORAGE),
    # A node that has had peers.
    ("a restart", BEACON, [at(STORAGE), remembers(ON_LAN, ON_LAN)], STORAGE),
    ("it hears its peers", BEACON, [at(STORAGE), remembers(ON_LAN), hears(ON_LAN)], STORAGE),
    ("the same without a source", PLAIN, [at(STORAGE), remembers(ON_LAN)], STORAGE),
    ("an unknown address", BEACON, [{"has_joined": True}, remembers(ON_STORAGE)], STORAGE),
    ("it has peers", BEACON, [at(STORAGE), sees(ON_STORAGE), hears(ON_LAN)], STORAGE),
    ("link-local with peers", BEACON, [at(LINK), sees(ON_LINK), hears(ON_LAN)], LINK),
    ("link-local without use", BEACON, [at(LINK), remembers(ROUTED)], LAN),
    ("another seed", PLAIN, [at(LAN), remembers(ON_LAN), seeds(ON_STORAGE)], STORAGE),
    ("an old seed beside a source", BEACON, [at(STORAGE), seeds(ROUTED)], STORAGE),
    # A split.
    ("silence", BEACON, [at(STORAGE), remembers(ON_STORAGE), LONG_ALONE], STORAGE),
    ("only the LAN", BEACON, [at(LAN), remembers(ON_LAN), hears(ON_STORAGE), LONG_ALONE], LAN),
    ("it hears its cluster", BEACON, [at(STORAGE), hears(ON_LAN, ON_STORAGE), LONG_ALONE], STORAGE),
    (
        "it may yet",
        BEACON,
        [at(STORAGE), hears(ON_LAN), LONG_ALONE, {"seconds_listened": 0}],
        LISTEN,
    ),
    # A renumbering.
    ("in the same network", BEACON, [LOST, remembers(ON_LAN), hears(ON_STORAGE)], LAN),
    ("in that of storage", BEACON, [LOST, remembers(ON_STORAGE), hears(ON_LAN)], stand_in(STORAGE)),
    ("nobody is heard yet", BEACON, [LOST, remembers(ROUTED)], stand_in(LAN)),
    (
        "without a default route",
        BEACON,
        [LOST, BARE, hears(ON_STORAGE), LISTENED],
        stand_in(STORAGE),
    ),
    (
        "what was heard before it",
        BEACON,
        [at(LAN, is_stand_in=True), remembers(ROUTED), hears(ROUTED, ROUTED, ON_STORAGE), LISTENED],
        stand_in(STORAGE),
    ),
    (
        "a restart after it",
        BEACON,
        [at(LAN), remembers(ROUTED), hears(ON_STORAGE), LISTENED],
        LISTEN,
    ),
    (
        "later",
        BEACON,
        [at(LAN), remembers(ROUTED), hears(ON_STORAGE), LONG_ALONE],
        stand_in(STORAGE),
    ),
    # Late DHCP.
    (
        "the stand-in serves",
        BEACON,
        [SPARE, sees(ON_STORAGE), hears(ON_STORAGE)],
        stand_in(STORAGE),
    ),
    ("the LAN is heard", BEACON, [SPARE, sees(ON_STORAGE), hears(ON_LAN)], LAN),
    ("a peer is on the LAN", BEACON, [SPARE, sees(ON_STORAGE, ON_STORAGE, ON_LAN)], LAN),
    ("storage is back", PLAIN, [at(LAN, is_stand_in=True), remembers(ON_STORAGE)], STORAGE),
    # Peers report that they cannot reach the node.
    ("one report", PLAIN, [at(LAN), sees(ON_LAN, ON_LAN, reporting=[ON_STORAGE])], STORAGE),
    ("only once", PLAIN, [at(LAN), sees(ON_LAN, obeyed=[ON_STORAGE])], LAN),
    ("towards each other", PLAIN, [at(LAN), sees(obeyed=[ON_STORAGE])], LAN),
    (
        "then most peers",
        PLAIN,
        [at(STORAGE), sees(ON_STORAGE, obeyed=[ON_LAN, ON_LAN])],
        LAN,
    ),
    ("a firewall", PLAIN, [at(LAN), sees(reporting=[ON_LAN])], LAN),
    ("a content peer", BEACON, [at(LAN), sees(ON_LAN, reporting=[ON_STORAGE])], LAN),
    (
        "beyond link-local",
        BEACON,
        [at(LINK), sees(ON_LINK, reporting=[ON_LAN]), hears(ON_LINK)],
        LAN,
    ),
    ("within link-local", BEACON, [at(LINK), sees(ON_LINK, reporting=[ON_LINK])], LINK),
    ("after a split", BEACON, [at(LAN), sees(reporting=[ON_STORAGE]), hears(ON_LAN)], LAN),
    ("all peers", BEACON, [at(LAN), sees(reporting=[ON_STORAGE])], stand_in(STORAGE)),
    (
        "a beacon does not undo that",
        BEACON,
        [at(STORAGE, Reason.REPORT, is_stand_in=True), sees(ON_STORAGE), hears(ON_LAN)],
        stand_in(STORAGE),
    ),
]
each_case = pytest.mark.parametrize(
    ("facts", "wanted"),
    [
        pytest.param(replace(host, **{k: v for it in parts for k, v in it.items()}), want, id=name)
        for name, host, parts, want in CASES
    ],
)


@each_case
def test_the_choice(facts, wanted):
    result = choose(facts)

    if isinstance(result, Choice):
        result = stand_in(result.host) if result.is_stand_in else result.host
    assert result == wanted


@each_case
def test_the_order_of_hosts_does_not_matter(facts, wanted):
    turned = {
        name: getattr(facts, name)[::-1]
        for name in ("found_routes", "peers", "interface_addresses")
    }

    assert choose(replace(facts, **turned)) == choose(facts)


@each_case
def test_the_same_facts_do_not_move_it_again(facts, wanted):
    if isinstance(first := choose(facts), Choice):
        second = choose(replace(facts, current_choice=first, has_lost_address=False))
        assert second.host == first.host

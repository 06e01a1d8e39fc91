"""Three datacenters on real hosts: what crosses, and each row of the manual's table of faults.

The tests share one set-up, and each leaves it whole. `pytest -s` shows the measured times.
"""

import contextlib
import json
import re
import statistics
import sys

import pytest

from discoagent import DatacenterUnreachable
from discoagent.core.entry import Kind
from discoagent.datacenters.codec import decode_tell, encode_ask
from discoagent.datacenters.limits import ASK_AGAIN
from discoagent.datacenters.messages import Ask, Refusal, ViewKey, Want
from discoagent.model.cluster_key import ClusterKey
from tests.lab import netlab
from tests.lab.cluster import now
from tests.lab.sites import (
    GATEWAYS,
    HIDE_AFTER,
    NODES,
    PAIRS,
    STALE_AFTER,
    WAN_KEY,
    Sites,
    wan_address,
)
from tests.lab.waiting import SLACK, until, watched
from tests.leaks import leaving_no_child
from tests.processes import Running

pytestmark = pytest.mark.lab

PORTS = {"east": 81, "west": 82, "north": 83}
SECRET = "not for others"
PROMISED = 5.0  # seconds for a dead host to be removed, and for a WAN to be used again
WARM_UP = 3.0  # seconds after a fault for which a gateway does not vouch for its mesh
EAST_WEST = ("east", "west")


@pytest.fixture(scope="module", autouse=True)
def no_child_is_left():
    """An agent that a test has started again serves the next one."""
    with leaving_no_child():
        yield


@pytest.fixture(scope="module")
def shared():
    if lacking := netlab.missing():
        pytest.skip(f"missing: {', '.join(lacking)}")
    with Sites() as sites:
        for name, port in PORTS.items():
            disco = sites[name, "a"].disco
            disco.register("web", id="web", port=port, static=True)
            disco.register(f"{name}-shop", static=True)
            disco.register("db", meta={"note": SECRET}, static=True)
            disco.track("room:1", name, static=True)
            disco.track("staff", SECRET, static=True)
        yield sites


@pytest.fixture
def sites(shared, request):
    """The datacenters, whole."""
    shared.wait_until_whole()
    failed = request.session.testsfailed
    yield shared
    if request.session.testsfailed > failed:
        print(*shared.said(), sep="\n")
        shared.restore()


def measured(what, seconds):
    print(f"measured: {what}: {seconds:.2f} s")
    return seconds


def discoctl(sites, name, *words):
    return sites.run(sites[name, "a"], sys.executable, "-m", "discoagent.cli", *words)


# ---- what crosses


def test_each_datacenter_shows_the_exports_of_the_others(sites):
    """The same names are in all three."""
    for here, there in PAIRS:
        disco = sites[here, "a"].disco
        shop = f"{there}-shop/{there}-shop@a"

        found = disco.list(dc=there)

        assert {(it.name, it.port) for it in found} == {
            ("web/web@a", PORTS[there]),
            (shop, None),
        }
        assert {it.datacenter for it in found} == {there}
        assert [it["topic"] for it in disco.presence(dc=there)] == ["room:1"]
        assert list(disco.presence("room:1", dc=there)) == [there]
        assert [it.port for it in disco.list("web", node="a")] == [PORTS[here]]
    assert discoctl(sites, "east", "resolve", "db", "--dc", "west").returncode == 1


@pytest.mark.parametrize("node", GATEWAYS)
def test_the_wan_port_gives_only_the_exports(sites, node):
    """The asker has the key. The gateway holds views of east and north, for its own watchers."""
    services = [ViewKey("west", Kind.SERVICE, it) for it in ("", "db", "north-shop")]
    topics = [ViewKey("west", Kind.PRESENCE, it) for it in ("", "staff")]
    imports = [ViewKey(it, Kind.SERVICE, "") for it in ("east", "north")]
    ask = Ask(1, tuple(map(Want, services + topics + imports)), prompt=True, directory=True)
    argv = ["-m", "tests.lab.wan_asker", wan_address(sites["west", node]), WAN_KEY]

    said = sites.lab.run(sites["east", "g1"].number, [sys.executable, *argv, encode_ask(ask).hex()])

    frame = bytes.fromhex(said)
    tell = decode_tell(frame)
    told = {it.view: {change.name for change in it.changes if change.steps} for it in tell.updates}
    assert told == dict.fromkeys(services + topics, frozenset()) | {
        services[0]: {"web", "west-shop"},
        topics[0]: {"room:1"},
    }
    assert dict(tell.refused) == dict.fromkeys(imports, Refusal.UNKNOWN)
    assert tell.directory is None
    assert SECRET.encode() not in frame


# ---- one gateway on each side


@contextlib.contextmanager
def ends(sites, gateways):
    gateways[0].kill_agent()
    assert gateways[1].stop_agent() == 0
    yield
    sites.start(*gateways)


@contextlib.contextmanager
def stops(_, gateways):
    for host in gateways:
        host.freeze()
    yield
    for host in gateways:
        host.thaw()


@contextlib.contextmanager
def loses_the_wan(sites, gateways):
    sites.cut(sites.wan_of(*gateways))
    yield
    sites.heal()


@contextlib.contextmanager
def loses_its_mesh(sites, gateways):
    """It lasts until they claim that all other nodes are down."""
    sites.cut(sites.mesh_of(*gateways))
    until(lambda: all(it.states()["a"] == "down" for it in gateways), "them to give up their mesh")
    yield
    sites.heal()


@contextlib.contextmanager
def lags(sites, gateways):
    """A change takes at least two such delays through one of them."""
    for host in gateways:
        sites.lab.delay(host.number, 1000 * ASK_AGAIN / 2)
    yield
    for host in gateways:
        sites.lab.delay(host.number, 0)


@pytest.mark.release_only
@pytest.mark.parametrize(
    ("fault", "node"),
    [(ends, "g1"), (stops, "g2"), (loses_the_wan, "g1"), (loses_its_mesh, "g2"), (lags, "g1")],
)
def test_a_faulty_gateway_causes_no_event_and_no_delay(sites, fault, node):
    """One of east and one of west: between them it is on both sides, towards north on either.

    The faults alternate between the gateways, so each relies on one that has just recovered.
    """
    with sites.changing() as changes:
        with fault(sites, [sites[name, node] for name in EAST_WEST]):
            changes.go_on(STALE_AFTER + 1)
        sites.wait_connected()
        changes.go_on(WARM_UP)

    what = f"a gateway {fault.__name__}, {len(changes.delays)} events"
    measured(f"{what}, median", statistics.median(changes.delays))
    assert measured(f"{what}, slowest", max(changes.delays)) < ASK_AGAIN  # no timeout has passed


# ---- owners and hosts


def test_the_agents_of_owners_and_watchers_restart(sites):
    begin = now()
    sites["west", "a"].kill_agent()
    assert sites["north", "a"].stop_agent() == 0
    until(lambda: sites["west", "g1"].states()["a"] == "restarting", "the gateway to notice")

    sites.start(sites["west", "a"], sites["north", "a"])

    sites.wait_until_whole()
    with sites.changing(since=begin) as changes:
        changes.go_on(WARM_UP)


@pytest.mark.release_only
def test_a_host_dies(sites):
    """In west a gateway stops just before it would have told so, and later finds old heartbeats."""
    bounds = {"north": PROMISED, "west": 2 * PROMISED}
    dying, faulty = [sites[name, "b"] for name in bounds], sites["west", "g2"]
    sites.start(*dying)
    for name, host in zip(bounds, dying, strict=True):
        host.disco.register("web", id="web", static=True)
        until(lambda it=name: "web/web@b" in sites.exported(it), "the new instance")
    sites.wait_until_whole()

    begin = now()
    sites.cut(sites.mesh_of(*dying))
    for host in dying:
        host.kill_everything()
    until(lambda: faulty.states()["b"] != "alive", "the gateway to miss the host")
    with stops(sites, [faulty]):
        for name, bound in bounds.items():
            gone = sites.watchers["east", name].wait_for("removed", "web/web@b", begin)
            assert measured(f"a host of {name} dies", gone.seen - begin) < bound + SLACK

    sites.wait_until_whole()
    expected = {it: [("removed", "web/web@b", "node-down")] * (it[1] in bounds) for it in PAIRS}
    assert not watched(lambda: {it: sites.seen(it, begin) for it in PAIRS} != expected, WARM_UP)


def test_the_only_gateway_that_answers_loses_its_mesh(sites):
    """Other datacenters take its word, although the node runs."""
    watcher, begin = sites.watchers["east", "north"], now()

    sites.cut(sites.wan_of(sites["north", "g1"]) | sites.mesh_of(sites["north", "g2"]))

    gone = watcher.wait_for("removed", "web/web@a", begin)
    assert gone.cause == "node-down"
    measured("a false node-down", gone.seen - begin)
    healed = now()
    sites.heal()
    measured("it returns", watcher.wait_for("added", "web/web@a", healed).seen - healed)


# ---- the whole WAN


def wait_until_stale(sites, pairs, since):
    for here, there in pairs:
        disco = sites[here, "a"].disco

        def is_stale(disco=disco, there=there):
            return disco.list(dc=there) and disco.stale is not None

        until(is_stale, f"{there} to be stale in {here}")
        assert disco.stale >= STALE_AFTER
        assert measured(f"{there} is stale in {here}", now() - since) < STALE_AFTER + SLACK


def test_a_short_cut_ends_with_the_differences(sites):
    """North is in touch with both sides, and passes nothing on."""
    west, watcher = sites["west", "a"].disco, sites.watchers[EAST_WEST]
    before = now()
    west.register("job", id="before", static=True)
    watcher.wait_for("added", "job/before@a", before)

    begin = now()
    with sites.changing([(name, "north") for name in EAST_WEST]):
        sites.cut(sites.wan_between(*EAST_WEST))
        west.deregister("job/before")
        for job in ("brief", "after"):
            west.register("job", id=job, static=True)
            sites.watchers["north", "west"].wait_for("added", f"job/{job}@a", begin)
        west.deregister("job/brief")
        wait_until_stale(sites, [EAST_WEST], begin)
    assert sites.seen(EAST_WEST, begin) == []
    healed = now()
    sites.heal()

    sites.wait_until_shown(EAST_WEST)
    assert sorted(sites.seen(EAST_WEST, begin)) == [
        ("added", "job/after@a", "registered"),
        ("removed", "job/before@a", "deregistered"),
    ]
    last = watcher.changes(begin)[-1]
    assert measured("the differences after a cut", last.seen - healed) < PROMISED + SLACK
    west.deregister("job/after")


class Doors:
    """What the doors of east's node `a` answer for the service `web` of west."""

    def __init__(self, sites, stack):
        self._sites, self._host = sites, sites["east", "a"]
        commands = ([sys.executable, "-m", f"discoagent.doors.{it}"] for it in ("http", "dns"))
        doors = [Running(sites.lab.command(self._host.number, it)) for it in commands]
        for door in [stack.enter_context(it) for it in doors]:
            door.line("^ready")

    def consul(self):
        """Return the status, the age in seconds, and the body."""
        url = "http://127.0.0.1:8500/v1/health/service/web?passing&dc=west"
        said = self._sites.run(self._host, "curl", "-si", "--noproxy", "*", url).stdout
        head, _, body = said.partition("\n\n")
        age = re.search(r"X-Consul-LastContact: (\d+)", head)
        return int(head.split()[1]), age and int(age[1]) / 1000, body

    def dns(self):
        """Return the status and the number of records."""
        question = ("@127.0.0.1", "-p", "8600", "web.service.west.consul")
        said = self._sites.run(self._host, "dig", *question).stdout
        return re.search(r"status: (\w+)", said)[1], int(re.search(r"ANSWER: (\d+)", said)[1])


@pytest.fixture
def doors(sites):
    with contextlib.ExitStack() as stack:
        yield Doors(sites, stack)


def test_a_long_cut_is_stale_then_unreachable_and_heals(sites, doors):
    """The WAN between east and west is cut, and both gateways of north end."""
    listing = ("list", "web", "--dc", "west", "-o", "json")
    status, age, _ = doors.consul()
    assert (status, age < STALE_AFTER, doors.dns()) == (200, True, ("NOERROR", 1))
    shown = {name: sites.exported(name) for name in NODES}

    begin = now()
    sites.cut(sites.wan_between(*EAST_WEST))
    for host in sites.hosts("north", GATEWAYS):
        host.kill_agent()
    sites["west", "a"].disco.register("job", id="meanwhile", static=True)

    wait_until_stale(sites, PAIRS, begin)
    until(lambda: doors.consul()[1] >= STALE_AFTER, "Consul's route to show the age")
    status, _, body = doors.consul()
    assert (status, len(json.loads(body)), doors.dns()) == (200, 1, ("NOERROR", 1))
    done = discoctl(sites, "east", *listing)
    assert (done.returncode, [it["state"] for it in json.loads(done.stdout)]) == (
        5,
        ["suspect"],
    )
    assert re.search(r"datacenter west is silent: the answer may be [\d.]+ ?s old", done.stderr)

    for pair in PAIRS:
        watcher, removals = sites.watchers[pair], sorted(shown[pair[1]])
        until(lambda it=watcher: it.shown() == set(), f"{pair} to be hidden")
        assert sorted(sites.seen(pair, begin)) == [
            ("removed", it, "dc-unreachable") for it in removals
        ]
        took = measured(
            "{1} is hidden in {0}".format(*pair), watcher.changes(begin)[0].seen - begin
        )
        assert HIDE_AFTER - STALE_AFTER < took < HIDE_AFTER + SLACK
    until(lambda: doors.dns() == ("SERVFAIL", 0), "DNS to fail", SLACK)
    assert doors.consul()[::2] == (500, "No path to datacenter")
    done = discoctl(sites, "east", *listing)
    assert (done.returncode, done.stdout) == (5, "")
    assert "datacenter west is unreachable" in done.stderr

    healed = now()
    sites.heal()
    sites.start(*sites.hosts("north", GATEWAYS))
    ready = now()

    shown["west"].add("job/meanwhile@a")
    for pair in PAIRS:
        sites.wait_until_shown(pair)
        assert sorted(sites.seen(pair, healed)) == [
            ("added", it, "dc-returned") for it in sorted(shown[pair[1]])
        ]
        since = ready if "north" in pair else healed  # its first gateway may have been enough
        took = max(0, sites.watchers[pair].changes(healed)[-1].seen - since)
        assert measured("{1} returns in {0}".format(*pair), took) < PROMISED + SLACK
    until(lambda: doors.dns() == ("NOERROR", 1), "DNS to answer again")
    sites["west", "a"].disco.deregister("job/meanwhile")


def test_a_wrong_wan_key_makes_a_datacenter_unreachable(sites):
    east = sites["east", "a"].disco

    def use(key):
        for host in sites.hosts("north", GATEWAYS):
            sites.write_key(host, WAN_KEY, key)
            host.disco.reload()

    def is_refused():
        (north,) = (it for it in east.datacenters() if it.name == "north")
        return north.gateways == 0 and "has another WAN key" in (north.error or "")

    with sites.changing([EAST_WEST, EAST_WEST[::-1]]):
        use(ClusterKey.new())
        until(is_refused, "the key to be refused")
        with pytest.raises(DatacenterUnreachable, match="has another WAN key"):
            east.list("north-shop", dc="north")

    use(sites.wan_key)
    sites.wait_until_whole()

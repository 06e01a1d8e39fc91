"""Which views of another datacenter the doors make their agent hold."""

import os
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

import dns.message
import dns.rcode
import pytest

from discoagent.datacenters.limits import VIEWS_MAX
from discoagent.errors import DatacenterUnreachable
from tests.doors.datacenters.east import HOSTS, east_and_west
from tests.doors.datacenters.test_http import blocked, settled
from tests.doors.dns.zones import summary
from tests.doors.dns_door import DnsDoor
from tests.doors.door import HttpDoor
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

BULK = 400  # instances with 1,000 bytes of meta each


@pytest.fixture
def fresh():
    """Return datacenters whose agents have no view yet."""
    with east_and_west(stale_after="3s") as east:
        yield east


def passed(east):
    return sum(it.passed for it in east.sites.relays.values())


@pytest.mark.release_only
def test_a_service_that_nobody_asks_for_does_not_cross(fresh):
    for port in range(1, BULK + 1):
        fresh.there.register("bulk", port=port, meta={"k": os.urandom(500).hex()})
    fresh.there.register("Big.Db", address="10.2.0.3", port=83)
    fresh.there.register("named", address="a.node.consul", port=1)
    wait_until(lambda: fresh.here.list("named", dc="west"))
    before = passed(fresh)

    for name in ("typo.service.west", "v1.typo.service.west", "typo.query", "north"):
        assert summary(fresh.dns.ask(name)) == ("NXDOMAIN", [])
    assert fresh.dns.addresses("big.db.query") == {"10.2.0.3"}
    for name, address in {"big.db": "10.2.0.3", "named": HOSTS["west"]}.items():
        (record,) = fresh.dns.ask(f"{name}.service.west", "SRV").answer[0]
        assert fresh.dns.addresses(str(record.target).removesuffix(".consul.")) == {address}
    agent = fresh.sites["east"]["a"].socket
    with (
        ThreadPoolExecutor(8) as pool,
        HttpDoor(agent, module="tests.doors.datacenters.patient") as door,
    ):
        assert len(door.ask("/v1/health/service/BIG.DB?dc=west").json) == 1
        _, woken = blocked(pool, door, "health/service/late")
        for name in ("big.db", "named", "r1", "r2", "r3", "r4"):  # more than it has watches
            assert wait_until(lambda it=name: settled(door, f"health/service/{it}"))
        fresh.there.register("LATE", port=2)
        assert len(woken.result(DEADLINE).json) == 1
    assert passed(fresh) - before < BULK * 500

    assert "bulk" in fresh.http.ask("/v1/catalog/services?dc=west").json
    assert passed(fresh) - before > BULK * 1_000


@pytest.mark.release_only
def test_a_failover_from_local_instances_prepares_for_a_cut(fresh):
    asks = {
        "resolved": lambda: fresh.http.ask("/v1/resolve/resolved?failover").json,
        "listed": lambda: fresh.http.ask("/v1/instances?service=listed&failover").json,
        "queried": lambda: [{"address": it} for it in fresh.dns.addresses("queried.query")],
    }
    for name, ask in asks.items():
        fresh.here.register(name, id="here", address="10.1.0.1", port=1)
        meta = {f"k{it}": os.urandom(500).hex() for it in range(3)}
        for port in range(1, 21):
            fresh.there.register(name, address="10.2.0.1", port=port, meta=meta)
        wait_until(lambda it=name: fresh.http.ask(f"/v1/instances?service={it}").json)
        wait_until(lambda it=name: fresh.dns.addresses(f"{it}.service"))
        before = passed(fresh)
        assert [it["address"] for it in ask()] == ["10.1.0.1"]
        wait_until(lambda it=before: passed(fresh) - it > 60_000)

    assert fresh.here.list("none", dc="west") == []  # this answer follows those on the same link
    fresh.sites.cut()
    for name, ask in asks.items():
        fresh.here.maint(f"{name}/here")
        wait_until(lambda it=ask: "10.2.0.1" in str(it()))


def test_a_cached_failover_is_kept_warm_at_intervals(east):
    agent = east.sites["east"]["a"].socket
    with DnsDoor(agent, module="tests.doors.datacenters.often_warm") as door:
        door.ready()
        assert door.addresses("none.query") == set()

        def warmed():
            asked.extend(door.addresses("web.query") for _ in range(10))  # it caches after eight
            return len(warmings()) >= 3

        def warmings():
            return [it for it in door.lines if it.startswith("warms")]

        asked = []
        wait_until(warmed)
        door.stop()

    assert set(warmings()) == {"warms web"}
    assert len(warmings()) < len(asked) / 2


def test_a_flood_of_new_names_leaves_the_views_in_use_and_room_for_others(fresh):
    """While the WAN is cut, each new view is held for the longest time, and none can be fetched."""
    fresh.here.register("local", address="10.1.0.1")
    fresh.export("web", address="10.2.0.1", port=80, tags=["v2"])
    assert fresh.dns.addresses("v2.web.service.west") == {"10.2.0.1"}
    fresh.sites.cut()

    def codes(count):
        return {dns.message.from_wire(client.recv(2_000)).rcode() for _ in range(count)}

    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(DEADLINE)
        client.connect(("127.0.0.1", fresh.dns.port))
        for number in range(100):  # each name may stand for 16 services
            name = f"{'a.' * 15}r{number}.service.west.consul"
            client.send(dns.message.make_query(name, "A").to_wire())
        assert fresh.dns.addresses("local.service") == {"10.1.0.1"}
        assert codes(1) == {dns.rcode.SERVFAIL}
        with pytest.raises(DatacenterUnreachable):  # not `limit`
            fresh.here.list(*(f"other{it}" for it in range(100)), dc="west")
        assert fresh.dns.addresses("web.service.west") == {"10.2.0.1"}
        assert codes(99) == {dns.rcode.SERVFAIL}
    assert fresh.dns.addresses("v2.web.service.west") == {"10.2.0.1"}


def test_no_room_for_a_view_is_503(fresh):
    names = [f"held{it}" for it in range(VIEWS_MAX)]

    def held(part):
        try:
            watch = stack.enter_context(fresh.here.watch(*part, dc="west", timeout=DEADLINE))
            return next(iter(watch)).kind == "synced"
        except DatacenterUnreachable:  # the views are still on their way after the first wait
            return False

    with ExitStack() as stack:
        for at in range(0, len(names), 32):
            wait_until(partial(held, names[at : at + 32]))
        own, consul = (
            fresh.http.ask(f"/v1/{it}/x?dc=west") for it in ("resolve", "health/service")
        )

    assert (own.status, own.json["error"]["kind"]) == (503, "limit")
    assert (consul.status, consul.body.decode()) == (503, own.json["error"]["message"])
    wait_until(lambda: fresh.http.ask("/v1/health/service/x?dc=west").status == 200)

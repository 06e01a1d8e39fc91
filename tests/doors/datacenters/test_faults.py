"""What the doors answer while another datacenter cannot be reached."""

import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import dns.rcode
import pytest

from tests.doors.datacenters.east import east_and_west
from tests.doors.datacenters.test_http import blocked, index_of
from tests.doors.dns.zones import summary
from tests.doors.door import HttpDoor
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

STALE = "X-Disco-Stale-Ms"


def test_stale_then_unreachable_then_back():
    with (
        east_and_west(stale_after="3s", hide_after="8s") as east,
        ThreadPoolExecutor() as pool,
        HttpDoor(east.sites["east"]["a"].socket, module="tests.doors.datacenters.patient") as door,
    ):
        east.here.register("local", address="10.1.0.1")
        east.export("web", address="10.2.0.1", port=80)
        assert east.dns.addresses("web.query") == {"10.2.0.1"}
        index, woken = blocked(pool, door, "health/service/web")
        none = "/v1/health/service/none?dc=west"
        none += f"&index={index_of(east.http.ask(none))}"

        east.sites.cut()
        wait_until(lambda: STALE in door.ask("/v1/instances?service=web&dc=west").headers)
        missing = pool.submit(east.http.ask, none)  # no event tells it: it has no instance to lose
        for path in ("resolve/web?dc=west", "instances?service=web&failover"):
            found = door.ask(f"/v1/{path}")
            assert (found.json[0]["state"], int(found.headers[STALE]) >= 3_000) == ("suspect", True)
        found = door.ask("/v1/health/service/web?passing&dc=west")
        assert (len(found.json), index_of(found), woken.done()) == (1, index, False)
        assert int(found.headers["X-Consul-LastContact"]) >= 3_000
        assert east.dns.addresses("web.service.west") == {"10.2.0.1"}

        for each in (woken, missing):
            assert each.result(DEADLINE)[::2] == (500, b"No path to datacenter")
        found = door.ask("/v1/resolve/web?dc=west")
        assert (found.status, found.json["error"]["kind"]) == (503, "dc-unreachable")
        assert "west" in door.ask("/v1/resolve/web?failover").json["error"]["message"]
        for name in ("web.service.west", "web.query"):
            assert east.dns.ask(name).rcode() == dns.rcode.SERVFAIL
        east.dns.line("names of other datacenters get SERVFAIL: a failover cannot ask west")
        door.line("refused GET /v1/resolve/web with 503: ")
        assert summary(east.dns.ask("service.west")) == ("NOERROR", [])
        assert east.dns.addresses("local.query") == {"10.1.0.1"}

        east.sites.heal()
        wait_until(lambda: east.dns.addresses("web.service.west") == {"10.2.0.1"})
        found = door.ask("/v1/health/service/web?dc=west")
        assert (len(found.json), index_of(found) >= index) == (1, True)


def test_the_last_records_outlast_a_gateway_that_leaves_until_it_is_forgotten():
    """A host leaves at each shutdown."""
    with east_and_west() as east, east.sites["east"]["a"].raw() as asker:
        east.export("web", address="10.2.0.1", port=80)
        names = ("web.service.west", "web.query")
        assert [east.dns.addresses(it) for it in names] == [{"10.2.0.1"}] * 2

        with east.sites["east"]["g1"].raw() as gateway:
            gateway.ask("leave")
        assert east.sites["east"]["g1"].wait() == 0
        wait_until(lambda: STALE in east.http.ask("/v1/resolve/web?dc=west").headers)
        assert [east.dns.addresses(it) for it in names] == [{"10.2.0.1"}] * 2
        assert len(east.http.ask("/v1/health/service/web?dc=west").json) == 1
        advice = [it[3] for it in east.sites["east"]["a"].findings() if it[0] == "gateways"]
        assert not any("g1" in it for it in advice)

        asker.ask("forget", node="g1")
        ask = partial(east.dns.ask, domain="disco.internal")
        wait_until(lambda: {ask(it).rcode() for it in names} == {dns.rcode.NXDOMAIN})


@pytest.mark.release_only
def test_no_name_is_denied_after_a_restart_while_the_gateway_has_left():
    with east_and_west() as east:
        east.sites.settings["east", "b"] = {"datacenter": "east"}  # or `a` would be alone
        east.sites.start("east", "b")
        east.sites["east"].wait_acquainted()
        east.export("web", address="10.2.0.1", port=80)
        with east.sites["east"]["g1"].raw() as gateway:
            gateway.ask("leave")
        assert east.sites["east"]["g1"].wait() == 0
        east.sites["east"]["a"].stop()
        east.sites.start("east", "a")

        assert east.http.ask("/v1/resolve/web?dc=west").status == 503
        found = east.http.ask("/v1/resolve/web?failover")
        assert found.status == 503
        assert "unreachable datacenters: west" in found.json["error"]["message"]
        for domain in ("consul", "disco.internal"):
            for name in ("web.service.west", "web.query"):
                assert east.dns.ask(name, domain=domain).rcode() == dns.rcode.SERVFAIL


def test_no_name_is_denied_while_no_gateway_answers():
    """The agent has never heard which datacenters there are."""
    with east_and_west() as east:
        east.sites["east"]["g1"].kill()
        names = ("web.service.west", "west", "web.query")
        with ThreadPoolExecutor() as pool:
            codes = [it.rcode() for it in pool.map(east.dns.ask, names)]

    assert codes == [dns.rcode.SERVFAIL] * 3


def test_queries_wait_for_an_agent_that_restarts():
    """They are asked all the time, so that some meet each step of its end and of its start."""
    names = ("web.service.west", "web.query", "a.node.west")
    paths = ("health/service/web", "catalog/services", "instances", "instances/web/w", "services")
    paths = (*(f"{it}?dc=west" for it in paths), "resolve/web?failover")
    paths += ("catalog/datacenters", "datacenters")
    ended = threading.Event()

    def repeat(ask):
        seen = {ask()}
        while not ended.wait(0.02):
            seen.add(ask())
        return seen

    def by_dns(name):
        return len(east.dns.addresses(name))

    def by_http(path):
        found = east.http.ask(f"/v1/{path}")
        return found.status, len(found.json) if found.status == 200 else found.body

    with east_and_west() as east, ThreadPoolExecutor(len(names) + len(paths)) as pool:
        east.export("web", id="w", address="10.2.0.1", port=80)
        asks = [*(partial(by_dns, it) for it in names), *(partial(by_http, it) for it in paths)]
        before = [{it()} for it in asks]
        during = [pool.submit(repeat, it) for it in asks]
        try:
            east.sites["east"]["a"].stop()
            east.sites.start("east", "a")
        finally:
            ended.set()
        assert [it.result(DEADLINE) for it in during] == before
        assert before[:4] == [{1}, {1}, {1}, {(200, 1)}]

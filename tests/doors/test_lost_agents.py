"""The doors and `discoctl` beside an agent that keeps instances, or that is alone."""

import socket
from contextlib import ExitStack, contextmanager
from types import SimpleNamespace

import dns.rcode
import pytest

from discoagent import Disco
from tests.agent.harness import Cluster, own_loopback
from tests.cli.ctl import ctl
from tests.doors.dns_door import DnsDoor
from tests.doors.door import HttpDoor
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

SHORT_GRACE = {"timing.restart_grace": "4.5s"}
PATHS = (
    "/v1/instances?service={}",
    "/v1/resolve/{}",
    "/v1/sd/prometheus?service={}",
    "/v1/health/service/{}?passing",
    "/v1/catalog/service/{}",
)


@contextmanager
def two_hosts():
    """Yield `a` with its doors, and `b` with the only instance of `db`, whose port is open."""
    with ExitStack() as stack:
        cluster = stack.enter_context(Cluster("a", settings=SHORT_GRACE))
        cluster.start("b", settings={**SHORT_GRACE, "labels.zone": "east"})
        cluster.wait_acquainted()
        a, b = (stack.enter_context(Disco(cluster[it].socket, timeout=DEADLINE)) for it in "ab")
        server = stack.enter_context(socket.create_server((own_loopback(), 0)))
        b.register("db", id="1", port=server.getsockname()[1], static=True)
        a.register("own", id="1", port=1, static=True)
        http = stack.enter_context(HttpDoor(cluster["a"].socket))
        names = stack.enter_context(DnsDoor(cluster["a"].socket)).ready()
        wait_until(
            lambda: names.addresses("db.service") and http.ask("/v1/resolve/db").status == 200
        )
        yield SimpleNamespace(cluster=cluster, a=a, b=b, server=server, http=http, dns=names)


def statuses(hosts, service):
    return [hosts.http.ask(it.format(service)).status for it in PATHS]


def rcode(hosts, service):
    return dns.rcode.to_text(hosts.dns.ask(f"{service}.service").rcode())


@pytest.fixture(scope="module")
def kept():
    with two_hosts() as hosts:
        wait_until(lambda: hosts.a.why("b")["evidence"]["beat"] > 2)  # heartbeats arrive
        hosts.cluster["b"].kill()
        wait_until(lambda: "down" in {it["state"] for it in hosts.http.ask("/v1/members").json})
        yield hosts


def test_each_door_lists_a_kept_instance(kept):
    assert [it["state"] for it in kept.http.ask("/v1/instances?service=db").json] == ["suspect"]
    assert [len(kept.http.ask(it.format("db")).json) for it in PATHS] == [1] * len(PATHS)
    assert kept.dns.addresses("db.service") == {own_loopback()}
    assert kept.a.resolve("db").state == "suspect"


def test_the_door_has_the_reason_of_the_list(kept):
    (shown,) = kept.http.ask("/v1/instances?service=db").json

    assert shown["reason"] == kept.a.get("db").reason == "kept: node down, port open"


def test_node_meta_finds_a_kept_instance(kept):
    def found(zone):
        return len(kept.http.ask(f"/v1/health/service/db?passing&node-meta=zone:{zone}").json)

    assert (found("east"), found("west")) == (1, 0)


def test_the_node_of_a_kept_instance_is_down(kept):
    failing = kept.http.ask("/v1/health/state/critical").json

    assert [(it["Node"], it["CheckID"]) for it in failing] == [("b", "serfHealth")]
    assert 'discoagent_members{state="down"} 1' in kept.http.ask("/metrics").body.decode()


def test_an_unknown_name_is_none_during_a_cut(kept):
    assert statuses(kept, "unknown") == [200, 404, 200, 200, 200]
    assert rcode(kept, "unknown") == "NXDOMAIN"


@pytest.mark.parametrize(
    ("line", "code"), [("list", 0), ("why db", 0), ("why b", 0), ("doctor", 1)]
)
def test_discoctl_says_what_is_kept_and_how_to_remove_it(kept, line, code):
    done = ctl("--socket", kept.cluster["a"].socket, *line.split())

    said = " ".join((done.out + done.err).split())
    assert "kept" in said
    assert "`discoctl forget b`" in said
    assert done.code == code


def test_why_begins_with_the_state_that_list_shows(kept):
    done = ctl("--socket", kept.cluster["a"].socket, "why", "db")

    assert "is suspect" in done.out.splitlines()[0]


def test_an_agent_that_restarts_alone_never_says_none_of_another_hosts_service():
    with two_hosts() as hosts:
        hosts.cluster["b"].kill()
        hosts.cluster["a"].stop()
        wait_until(
            lambda: int(hosts.http.ask(PATHS[3].format("db")).headers["X-Consul-LastContact"])
        )
        hosts.cluster.start("a", ready=False)

        def knows_nothing():
            answers, name = [hosts.http.ask(it.format("db")) for it in PATHS], rcode(hosts, "db")
            assert all(it.status == 503 or (it.status == 200 and it.json) for it in answers)
            assert name != "NXDOMAIN"
            return {it.status for it in answers} == {503} and name == "SERVFAIL"

        wait_until(knows_nothing)

        assert (statuses(hosts, "own"), rcode(hosts, "own")) == ([200] * len(PATHS), "NOERROR")
        hosts.a.maint("own/1", on=True)
        wait_until(lambda: not hosts.dns.addresses("own.service"))
        wait_until(lambda: hosts.http.ask(PATHS[3].format("own")).json == [])
        assert rcode(hosts, "own") != "SERVFAIL"

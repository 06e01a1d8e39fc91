"""`deregister_after` does not count a time in which an HTTP client could not report."""

from contextlib import closing, contextmanager

import pytest

from discoagent.model.check import Check
from tests.agent.virtual.agents import _Connection, virtual_hosts

pytestmark = pytest.mark.thorough

TTL, AFTER = 10, 60
BEAT = Check.ttl(TTL, id="beat", initial="passing", deregister_after=AFTER)
PROBE = Check.http("/health", "1s", initial="critical", deregister_after=AFTER)
OVER_HTTP = {"via": "http/1000"}


class Host:
    def __init__(self, hosts):
        self.hosts, self.wait, self.agent = hosts, hosts.wait, hosts.add("a")
        self.agent.start()

    def register(self, *checks, meta=OVER_HTTP):
        packed = [it.packed() for it in checks]
        self.agent.ask(
            "register", service="web", port=80, lifetime=["static"], meta=meta, checks=packed
        )

    def is_listed(self):
        return bool(self.agent.rows("list"))

    @contextmanager
    def door(self, via="http"):
        with closing(_Connection(self.agent.socket)) as connection:
            connection.send("report-lookups", {"via": via, "rows": []})
            self.wait()
            yield
        self.wait()


@pytest.fixture
def host(monkeypatch):
    with virtual_hosts(monkeypatch) as hosts:
        yield Host(hosts)


@pytest.mark.parametrize("outage", [TTL + AFTER - 1, TTL + AFTER + 1, TTL + 3 * AFTER - 1])
def test_a_client_has_its_ttl_after_the_door_is_back(host, outage):
    with host.door():
        host.register(BEAT)
        host.wait(TTL / 2)
        host.agent.ask("ttl", id="web", word="pass")
    with host.door("dns"):
        host.wait(outage)
    with host.door():
        host.wait(TTL - 0.5)
        assert host.is_listed()


@pytest.mark.parametrize("restarts", [None, "door", "agent"])
def test_a_silent_client_is_removed(host, restarts):
    with host.door():
        host.register(BEAT)
        host.wait(TTL + AFTER - 2)
        if restarts is None:
            host.wait(3)
            assert not host.is_listed()
            return
    if restarts == "agent":
        host.agent.stop()
        host.agent.start()
    with host.door():
        host.wait(TTL + AFTER + 1)
        assert not host.is_listed()


@pytest.mark.parametrize(
    ("checks", "meta"),
    [([BEAT], {}), ([PROBE], OVER_HTTP), ([BEAT._replace(initial="critical"), PROBE], OVER_HTTP)],
    ids=["a client of the socket", "an active check", "an active check beside a ttl"],
)
def test_others_expire_without_a_door(host, checks, meta):
    host.hosts.http_state = "critical"
    host.register(*checks, meta=meta)
    host.wait(TTL + AFTER + 1)

    assert not host.is_listed()

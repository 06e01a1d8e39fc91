"""A `ttl` check fails in time, whatever restarts and reboots happen meanwhile."""

import pytest

from discoagent.agent.host import credentials
from discoagent.model.instance import Body
from tests.agent.virtual.agents import virtual_hosts

pytestmark = pytest.mark.thorough

HOUR = 3600


class Host:
    """An agent with the static instance `job`, and its `ttl` check or that of the node."""

    def __init__(self, hosts, monkeypatch, is_of_node):
        self.hosts, self._is_of_node, self._boots = hosts, is_of_node, 0
        monkeypatch.setattr(credentials, "boot_id", lambda: f"boot-{self._boots}")
        self.agent = hosts.add("a")
        self.agent.start()

    def register(self, seconds):
        check = {"kind": "ttl", "id": "ttl", "interval_ms": seconds * 1000}
        checks = [] if self._is_of_node else [check]
        self.agent.ask("register", service="job", lifetime=["static"], checks=checks, replace=True)
        if self._is_of_node:
            self.agent.ask("add-node-check", check=check)
        self.report()

    def report(self):
        if self._is_of_node:
            self.agent.ask("node-ttl", word="pass")
        else:
            self.agent.ask("ttl", id="job", word="pass")

    def reboot(self, off_seconds=0):
        """Return the state with which the instance begins."""
        self.agent.kill()
        self._boots += 1
        self.agent.set_back_ms -= off_seconds * 1000
        return self.agent.start(inspect=lambda _: self.state)

    @property
    def state(self):
        (entry,) = self.agent.incarnation.registry._entries.services()
        return Body.unpack(entry.body).state

    def assert_fails_in(self, seconds):
        self.hosts.wait(seconds - 2)
        assert self.state == "passing"
        self.hosts.wait(4)
        assert self.state == "critical"


@pytest.fixture(params=["instance", "node"])
def host(monkeypatch, request):
    with virtual_hosts(monkeypatch) as hosts:
        yield Host(hosts, monkeypatch, request.param == "node")


@pytest.mark.parametrize(("ttl", "off"), [(10, 0), (60, 0), (25 * HOUR, 26 * HOUR)])
def test_it_is_over_after_a_reboot_until_the_next_report(host, ttl, off):
    host.register(ttl)

    assert host.reboot(off) == "critical"
    host.report()
    assert host.state == "passing"


def test_a_long_one_runs_on_over_reboots(host):
    host.register(25 * HOUR)

    assert [host.reboot(24 * HOUR), host.reboot(HOUR - 20)] == ["passing", "passing"]
    host.assert_fails_in(20)


def test_a_report_without_an_event_counts_after_a_reboot(host):
    host.register(25 * HOUR)
    for _ in range(3):
        assert host.reboot(24 * HOUR) == "passing"
        host.report()


@pytest.mark.parametrize(("ttl", "waited", "left"), [(10, 8, 10), (100, 20, 80), (100, 90, 60)])
def test_a_restart_is_no_event_and_leaves_time_for_a_report(host, ttl, waited, left):
    host.register(ttl)
    host.hosts.wait(waited)
    events = len(host.agent.rows("history"))
    host.agent.stop()
    host.agent.set_back_ms -= 1000 * HOUR  # the wall clock does not count within a boot
    host.agent.start()

    assert len(host.agent.rows("history")) == events
    host.assert_fails_in(left)


def test_reports_to_a_short_one_write_nothing(host):
    def files():
        return {it.name: it.read_bytes() for it in host.agent.state_dir.glob("agent.*")}

    host.register(60)
    host.hosts.wait(30)
    before = files()
    for _ in range(3):
        host.report()
        host.hosts.wait(10)

    assert files() == before


def test_no_deadline_stays_stored_after_its_check(host):
    def stored():
        return host.agent.incarnation.registry.local_state.deadlines.rows

    host.register(HOUR)
    host.register(2 * HOUR)
    assert len(stored()) == 1
    host.register(10)
    assert not stored()
    host.register(HOUR)
    host.agent.ask("deregister", id="job")
    if host.agent.ask("node-checks")["checks"]:
        host.agent.ask("remove-node-check", check="ttl")
    assert not stored()

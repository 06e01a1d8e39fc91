"""Leases on a slow disk and over a restart: one that is renewed stays, and any other ends."""

import pytest

from discoagent.agent.host import credentials
from discoagent.agent.local_api.server import ApiServer
from discoagent.model.instance import Instance
from discoagent.store.ledger import Ledger

pytestmark = pytest.mark.thorough

HOUR = 3_600
HEARTBEAT = 1.0
WAYS = ("renew", "register", "retrack", "retrack with its meta", "track")


@pytest.fixture
def agent(hosts):
    agent = hosts.add("a")
    agent.start()
    return agent


def lease(seconds):
    return ["lease", seconds * 1000]


def hold(agent, way, seconds):
    """Add an instance or a meta with a lease; return a function that renews it in this way."""
    if way in ("renew", "register"):
        first = {"service": "web", "lifetime": lease(seconds)}
        agent.ask("register", **first)
        return lambda: agent.ask(way, **({"id": "web"} if way == "renew" else first))
    first = {"topic": "room", "key": "ann", "meta": {"a": 1}, "lifetime": lease(seconds)}
    _, meta_id, *_ = agent.ask("track", **first)["row"]
    given = {"track": first, "retrack": {}, "retrack with its meta": {"meta": {"a": 1}}}[way]
    return lambda: agent.ask(way.split()[0], **{"topic": "room", "id": meta_id, **given})


def count(agent):
    return len(agent.rows("list") + agent.rows("presence", topic="room"))


def record_calls(monkeypatch, owner, name):
    calls, method = [], getattr(owner, name)

    def recorded(*arguments, **options):
        calls.append(arguments)
        return method(*arguments, **options)

    monkeypatch.setattr(owner, name, recorded)
    return calls


@pytest.mark.parametrize("way", WAYS)
def test_renewals_wait_for_no_write_and_share_one(monkeypatch, hosts, agent, way):
    renew = hold(agent, way, HOUR)
    hosts.wait(60)  # until the start has caused its last write
    writes = record_calls(monkeypatch, Ledger, "append")
    waits = record_calls(monkeypatch, ApiServer, "answer_change")

    for _ in range(5):
        renew()
    assert (waits, writes) == ([], [])
    hosts.wait(3 * HEARTBEAT)

    assert len(writes) == 1


def test_a_report_that_changes_nothing_does_not_write_a_renewal(monkeypatch, hosts, agent):
    check = {"kind": "ttl", "interval_ms": 10_000}
    agent.ask("register", service="web", lifetime=lease(10), checks=[check])
    agent.ask("ttl", id="web", word="pass")
    hosts.wait(HEARTBEAT)
    writes = record_calls(monkeypatch, Ledger, "append")

    agent.ask("renew", id="web")
    agent.ask("ttl", id="web", word="pass")

    assert writes == []


@pytest.mark.parametrize("end", ["stop", "kill"])
@pytest.mark.parametrize("way", WAYS)
def test_a_renewal_outlasts_a_stop_and_after_a_heartbeat_a_kill(hosts, agent, way, end):
    renew = hold(agent, way, 100)
    hosts.wait(90)

    renew()
    if end == "kill":
        hosts.wait(HEARTBEAT)
    getattr(agent, end)()
    agent.start()
    hosts.wait(90)

    assert count(agent) == 1


@pytest.mark.parametrize(
    "change", [{}, {"tags": ["new"]}, {"lifetime": lease(HOUR)}, {"address": "127.0.0.1"}]
)
def test_a_new_or_changed_lease_outlasts_an_immediate_kill(monkeypatch, agent, change):
    waits = record_calls(monkeypatch, ApiServer, "answer_change")
    first = {"service": "web", "lifetime": lease(10)}
    row = agent.ask("register", **first)["row"]
    if change:
        row = agent.ask("register", **first | change)["row"]

    agent.kill()
    agent.start()

    assert len(waits) == 1 + len(change)
    assert list(map(Instance.from_row, agent.rows("list"))) == [Instance.from_row(row)]


@pytest.mark.parametrize(
    ("ttl", "away", "left"), [(10, 9, 10), (10, 30, 10), (100, 99, 60), (100, 10, 90), (1, 5, 3)]
)
def test_a_restart_gives_time_for_a_renewal_and_then_the_lease_ends(hosts, agent, ttl, away, left):
    hold(agent, "renew", ttl)
    agent.stop()
    hosts.wait(away)
    agent.start()

    assert ends_at(hosts, agent) == pytest.approx(agent.started_at + left, abs=0.5)


@pytest.mark.parametrize(("away", "left"), [(4, 6), (30, 3)])
def test_a_reboot_does_not_extend_the_lease_of_a_dead_holder(monkeypatch, hosts, agent, away, left):
    hold(agent, "renew", 10)
    agent.kill()
    hosts.wait(away)
    monkeypatch.setattr(credentials, "boot_id", lambda: "another boot")
    agent.start()

    assert ends_at(hosts, agent) == pytest.approx(agent.started_at + left, abs=0.5)


def ends_at(hosts, agent):
    hosts.wait_until(lambda: count(agent) == 0)
    return hosts.now

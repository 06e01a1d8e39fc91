"""Consul's routes, with doors and agents of which some are of a release."""

import signal

import pytest

from discoagent.client import Disco
from tests.doors.consul.test_addresses import URLS
from tests.doors.door import ask
from tests.processes import Running, isolated
from tests.releases.known import RELEASES, UP_TO_0_2
from tests.releases.running import TODAY, Site, send_change
from tests.waiting import wait_until

pytestmark = pytest.mark.releases

WITH_DOORS = [it for it in UP_TO_0_2 if it.rollback]
(V0_4,) = (it for it in RELEASES if it.version == "0.4.0")
BEAT = {"CheckID": "beat", "TTL": "1h", "DeregisterCriticalServiceAfter": "720h"}
SERVICE = {"Name": "web", "ID": "web:1", "Port": 80, "Check": BEAT}


class Door:
    def __init__(self, site, host, code):
        argv = [*code.command("discoagent-http"), *isolated("--socket", host.socket)]
        argv += ["--listen", "127.0.0.1:0"]
        self._program = site.enter_context(Running(argv, code.environment))
        self._port = int(self._program.line(r"^ready listen=\S+:(\d+)$")[1])

    def put(self, path, body=None, status=200):
        answer = ask(self._port, f"/v1/agent/{path}", "PUT", body)
        assert answer.status == status, answer.body
        return answer.body.decode()

    def states(self):
        found = ask(self._port, "/v1/health/checks/web").json
        return {it["CheckID"]: it["Status"] for it in found}

    def get(self, path):
        return ask(self._port, f"/v1/{path}")

    def stop(self):
        self._program.signal(signal.SIGTERM)
        assert self._program.code() == 0


def instances(host):
    with Disco(host.socket) as disco:
        return disco.list(all=True)


@pytest.mark.parametrize("release", UP_TO_0_2, ids=str)
def test_a_new_door_beside_a_released_agent(code_of, release):
    """It takes what that release's door took, and refuses the rest with the agent's version."""
    with Site() as site:
        host = site.host("a").start(code_of(release))
        door = Door(site, host, TODAY)
        ignored = {"EnableTagOverride": True, "TaggedAddresses": {"wan": {"Address": "wan"}}}
        first = {**BEAT, "Status": "passing", "Name": "Beat", "Notes": "n"}

        door.put("service/register", {**SERVICE, **ignored, "Check": first})
        assert door.states() == {"beat": "passing"}
        door.put("check/update/beat", {"Status": "warning"})
        assert door.states() == {"beat": "warning"}
        for path, body in [
            ("service/register", {**SERVICE, "Name": "Order API"}),
            ("service/register", {**SERVICE, "Weights": {"Passing": 2}}),
            ("service/register", {**SERVICE, "Checks": [{"TTL": "1h"}]}),
            ("check/register", {"Name": "sealed", "ServiceID": "web:1", "TTL": "1h"}),
            ("check/register", {"Name": "disk", "TTL": "1h"}),
            ("maintenance?enable=true", None),
        ]:
            assert f"has version {release.version}" in door.put(path, body, 400)
        assert door.states() == {"beat": "warning"}
        door.put("service/maintenance/web:1?enable=true")
        assert door.states()["_service_maintenance:web:1"] == "critical"
        (listed,) = instances(host)
        assert listed.meta["consul-deregister-after"] == "2592000s"
        door.put("service/deregister/web:1")
        assert host.names() == set()


@pytest.mark.parametrize("release", WITH_DOORS, ids=str)
def test_an_instance_of_a_released_door(code_of, release):
    """It takes reports and keeps its lease until its client defines its checks again."""
    with Site() as site:
        host = site.host("a").start(TODAY)
        old = Door(site, host, code_of(release))
        old.put(
            "service/register",
            {**SERVICE, "Check": {**BEAT, "DeregisterCriticalServiceAfter": "1h"}},
        )
        old.stop()
        (before,) = instances(host)
        door = Door(site, host, TODAY)

        door.put("check/pass/beat")
        assert door.states() == {"beat": "passing"}
        door.put("check/fail/beat")
        door.put("service/register", {**SERVICE, "Check": None, "Port": 81})
        (after,) = instances(host)
        assert (after.port, after.lifetime, after.meta) == (81, before.lifetime, before.meta)
        assert (after.lifetime.kind, door.states()) == ("lease", {"beat": "critical"})

        door.put("service/register", SERVICE)
        door.put("check/pass/beat")
        (new,) = instances(host)
        assert (new.lifetime.kind, new.state, len(new.checks)) == ("static", "passing", 1)


@pytest.mark.parametrize("release", WITH_DOORS, ids=str)
def test_reports_after_a_rollback(code_of, release):
    with Site() as site:
        host = site.host("a").start(TODAY)
        door = Door(site, host, TODAY)
        door.put("service/register", SERVICE)
        door.stop()
        host.stop()
        old = Door(site, host.start(code_of(release)), code_of(release))

        wait_until(old.states)
        old.put("check/pass/beat")
        assert old.states() == {"beat": "passing"}
        old.put("service/deregister/web:1")


def test_an_agent_of_0_4_follows_a_node_with_urls_as_addresses(code_of):
    """It also passes them on to a new door, and takes them from one."""
    with Site() as site:
        new, old = site.cluster(TODAY, code_of(V0_4))
        doors = [Door(site, it, TODAY) for it in (new, old)]
        for door in doors:
            door.put("service/register", {"Name": "web", **URLS})
        send_change(new, "later", [old])

        assert (old.dropped(), new.dropped()) == ({}, {})
        for door in doors:
            wait_until(lambda it=door: len(it.get("health/service/web").json) == 2)
            for entry in door.get("health/service/web").json:
                assert entry["Service"] == entry["Service"] | URLS
        assert [it.address for it in instances(old) if it.service == "web"] == ["192.0.2.5"] * 2


def test_the_upgrade_of_a_door_lowers_no_index(code_of):
    paths = ["catalog/services", "catalog/nodes", "health/service/web", "health/state/any", "kv/k"]

    def indexes(door):
        return [int(door.get(it).headers["X-Consul-Index"]) for it in paths]

    with Site() as site:
        host = site.host("a").start(code_of(V0_4))
        old = Door(site, host, code_of(V0_4))
        old.put("service/register", SERVICE)
        before = indexes(old)
        old.stop()
        after = indexes(Door(site, host, TODAY))

    assert [it for it in zip(paths, before, after, strict=True) if it[2] < it[1]] == []

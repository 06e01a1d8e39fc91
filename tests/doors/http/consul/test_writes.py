"""Consul's writing routes, where the real Consul is no guide: users, restarts, races."""

import asyncio
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from discoagent.aio import AsyncDisco
from discoagent.client import Disco
from discoagent.doors.follower import Follower
from discoagent.doors.http import registrations
from discoagent.doors.http.registrations import Registrar
from discoagent.errors import Refused
from tests.agent.harness import scratch_directory, start_agent
from tests.agent.users import OWNER, STRANGER, as_user
from tests.doors.door import Host, HttpDoor, ask
from tests.doors.unprivileged import DOOR
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

TTL = {"TTL": "1h"}
UP = {**TTL, "Status": "passing"}


def put(host, path, body=None, status=200):
    answer = host.door.ask(f"/v1/agent/{path}", "PUT", body)
    assert answer.status == status, answer.body
    return answer.body.decode()


def states(host, service):
    """Return the checks of a service's only instance, and of its node, as clients see them."""
    (entry,) = host.door.ask(f"/v1/health/service/{service}").json
    return {it["CheckID"]: it["Status"] for it in entry["Checks"] if it["CheckID"] != "serfHealth"}


@pytest.mark.quick
def test_checks_stay_when_a_service_is_registered_again(host):
    put(host, "service/register", {"Name": "kept", "Checks": [TTL, TTL]})
    put(host, "check/register", {"Name": "sealed", "ServiceID": "kept", **UP})
    put(host, "check/warn/service:kept:2")
    before = {"service:kept:1": "critical", "service:kept:2": "warning", "sealed": "passing"}
    assert states(host, "kept") == before

    put(host, "service/register", {"Name": "kept", "Tags": ["v2"]})
    assert states(host, "kept") == before
    put(host, "check/deregister/service:kept:1")
    put(host, "check/deregister/service:kept:1")
    assert states(host, "kept").keys() == {"service:kept:2", "sealed"}
    put(host, "service/register?replace-existing-checks", {"Name": "kept"})
    assert states(host, "kept") == {}
    put(host, "check/pass/sealed", status=404)


def test_a_check_id_moves_to_the_service_that_takes_it(host):
    put(host, "service/register", {"Name": "first", "Check": {"CheckID": "shared", **TTL}})
    put(host, "service/register", {"Name": "second", "Check": {"CheckID": "shared", **UP}})
    assert (states(host, "first"), states(host, "second")) == ({}, {"shared": "passing"})


def test_the_agent_gets_the_time_until_deregistration(host):
    ending = {**TTL, "DeregisterCriticalServiceAfter": "5s"}
    put(host, "service/register", {"Name": "ending", "Checks": [ending, TTL]})

    made = host.disco.get("ending")
    assert [it.get("deregister_after_ms") for it in made.checks] == [60_000, None]
    assert (made.lifetime.kind, "consul-deregister-after" in made.meta) == ("static", False)


def test_an_unknown_first_status_is_logged(host):
    put(host, "service/register", {"Name": "odd", "Check": {**TTL, "Status": "unknown"}})
    assert states(host, "odd") == {"service:odd": "critical"}
    host.door.line(r"service 'odd': ignored: Status: .* not 'unknown'")


def test_maintenance_takes_any_reason(host):
    put(host, "service/register", {"Name": "drained"})
    put(host, f"service/maintenance/drained?enable=True&reason=a%0Ab{'c' * 300}")
    assert host.disco.get("drained").maint["reason"] == "a b" + "c" * 253
    put(host, "check/deregister/_service_maintenance:drained")
    assert states(host, "drained") == {}
    put(host, "service/maintenance/drained?enable=yes", status=400)
    put(host, "service/maintenance/drained", status=400)
    put(host, "service/maintenance/none?enable=true", status=404)


def test_a_deregistration_ends_the_maintenance(host):
    put(host, "service/register", {"Name": "again"})
    put(host, "service/maintenance/again?enable=true")
    put(host, "service/deregister/again")
    put(host, "service/register", {"Name": "again"})

    assert host.disco.get("again").state == "passing"


def test_a_pause_outlasts_a_deregistration(host):
    put(host, "service/register", {"Name": "paused", "Port": 80})
    host.disco.pause_traffic("paused", force=True)
    put(host, "service/deregister/paused")
    put(host, "service/register", {"Name": "paused", "Port": 80})
    state = host.disco.get("paused").state
    host.disco.resume_traffic("paused")

    assert state == "maint"


def test_everything_outlasts_restarts_of_agent_and_door():
    with scratch_directory() as directory, Host(directory) as host:
        put(host, "service/register", {"Name": "Order API", "ID": "o:1", "Check": UP})
        put(host, "check/register", {"Name": "sealed", "ServiceID": "o:1", **TTL})
        put(host, "check/register", {"Name": "disk", **UP})
        put(host, "service/maintenance/o:1?enable=true")
        put(host, "maintenance?enable=true")
        before = states(host, "Order%20API")
        assert before == {
            **dict.fromkeys(("service:o:1", "disk"), "passing"),
            **dict.fromkeys(
                ("sealed", "_service_maintenance:o:1", "_node_maintenance"), "critical"
            ),
        }

        host.door.signal(signal.SIGTERM)
        with host.door:
            assert host.door.code() == 0
        host.restart_agent()
        host.door = HttpDoor(host.agent.socket)

        assert states(host, "Order%20API") == before
        for path in ("check/pass/sealed", "check/warn/disk", "maintenance?enable=false"):
            put(host, path)
        put(host, "service/maintenance/o:1?enable=false")
        after = {"service:o:1": "passing", "sealed": "passing", "disk": "warning"}
        assert states(host, "Order%20API") == after
        put(host, "check/deregister/disk")
        assert "disk" not in host.door.ask("/v1/agent/checks").json | states(host, "Order%20API")


def test_reload():
    with scratch_directory() as directory:
        files = directory / "services.d"
        files.mkdir(mode=0o755)
        (directory / "agent.toml").write_text("")
        flags = ["--config", str(directory / "agent.toml")]
        with start_agent(directory, arguments=flags) as agent, HttpDoor(agent.socket) as door:
            (files / "db.toml").write_text('[[service]]\nname = "db"\nport = 1\n')
            assert door.ask("/v1/agent/reload", "PUT").status == 200
            wait_until(lambda: "db" in door.ask("/v1/catalog/services").json)
            (files / "db.toml").write_text("[[service")
            failed = door.ask("/v1/agent/reload", "PUT")
            assert (failed.status, b"db.toml" in failed.body) == (500, True)


@pytest.fixture(scope="module")
def shared():
    """Return a door that runs as a user of its own, and a client of its agent."""
    settings = {"socket_mode": "0666", "policy.operators": f'["{DOOR}"]'}
    with (
        scratch_directory() as directory,
        start_agent(directory, settings=settings) as agent,
        HttpDoor(agent.socket, module="tests.doors.unprivileged") as door,
        Disco(agent.socket, timeout=DEADLINE) as disco,
    ):
        yield door.port, disco


def codes(port, uid, requests):
    def work():
        return [ask(port, f"/v1/agent/{path}", "PUT", body).status for path, body in requests]

    return as_user(uid, work)


@pytest.mark.root
def test_another_user_changes_nothing(shared):
    port, disco = shared
    service = {"Name": "mine", "Check": {"CheckID": "beat", **UP}}
    changes = [
        ("check/register", {"Name": "more", "ServiceID": "mine", **TTL}),
        ("check/fail/beat", None),
        ("check/update/beat", {"Status": "critical"}),
        ("service/maintenance/mine?enable=true", None),
        ("check/deregister/_service_maintenance:mine", None),
        ("check/deregister/beat", None),
        ("service/register?replace-existing-checks", {"Name": "mine"}),
        ("service/deregister/mine", None),
    ]
    assert codes(port, OWNER, [("service/register", service)]) == [200]
    before = disco.list("mine")

    assert codes(port, STRANGER, changes) == [403] * len(changes)
    same_ids = [("service/register", {**service, "Name": "theirs", "ID": "mine"}), changes[1]]
    assert codes(port, STRANGER, same_ids) == [200, 200]
    assert disco.list("mine") == before != []
    assert codes(port, OWNER, changes) == [200] * len(changes)
    assert [it["state"] for it in disco.get("theirs/mine").checks] == ["critical"]


@pytest.mark.root
def test_the_node_is_for_root(shared):
    port, _ = shared
    changes = [
        ("check/register", {"Name": "disk", **UP}),
        ("check/fail/disk", None),
        ("maintenance?enable=true", None),
        ("check/deregister/_node_maintenance", None),
        ("reload", None),
        ("check/deregister/disk", None),
    ]
    assert codes(port, 0, changes[:1]) == [200]
    assert codes(port, OWNER, changes) == [403] * len(changes)
    assert codes(port, 0, changes) == [200] * len(changes)


def test_a_client_reads_its_own_write(host):
    def work(name):
        for port in range(1, 20):
            put(host, "service/register", {"Name": name, "Port": port, "Check": TTL})
            assert host.door.ask(f"/v1/agent/service/{name}").json["Port"] == port
            put(host, f"check/pass/service:{name}")
            assert states(host, name) == {f"service:{name}": "passing"}
            put(host, f"service/deregister/{name}")
            assert host.door.ask(f"/v1/catalog/service/{name}").json == []

    with ThreadPoolExecutor() as clients:
        list(clients.map(work, ["quick-1", "quick-2", "quick-3"]))


class UnprivilegedRegistrar(Registrar):
    """It acts for other users, although it runs as the agent's."""

    def _is_privileged(self):
        return False


def beside_a_follower(socket, scenario):
    async def run():
        async with AsyncDisco(socket) as disco, asyncio.timeout(DEADLINE):
            follower = Follower(disco, max_stale=300)
            running = asyncio.create_task(follower.run())
            while not (follower.current and follower.members):
                await follower.wait_change(None, follower.index, 0.05)
            await scenario(follower, running)
            running.cancel()
            with suppress(asyncio.CancelledError):
                await running

    asyncio.run(run())


ONE, OTHER = f"http/{OWNER}", f"http/{STRANGER}"


def test_of_two_users_at_once_one_gets_an_id(host):
    async def scenario(follower, _):
        registrar = UnprivilegedRegistrar(follower, write=True)
        both = (registrar.register(it, "raced", "1", meta={}, ttl=None) for it in (ONE, OTHER))
        first, second = await asyncio.gather(*both, return_exceptions=True)
        assert (first.meta["via"], type(second)) == (ONE, Refused)

    beside_a_follower(host.agent.socket, scenario)


def test_owners_hold_while_the_follower_is_behind(host, monkeypatch):
    async def scenario(follower, running):
        registrar = UnprivilegedRegistrar(follower, write=True)
        await registrar.register(OTHER, "late", "1", meta={}, ttl=None)
        running.cancel()  # it goes on showing this owner, and lacks all that follows
        monkeypatch.setattr(registrations, "SHOWN_SECONDS", 0)
        monkeypatch.setattr(registrations, "NEW_ID_SECONDS", 0)
        await asyncio.wait([running])
        await registrar.deregister(OTHER, "late", "1")
        for instance in ("1", "2"):
            await registrar.register(ONE, "late", instance, meta={}, ttl=None)
            with pytest.raises(Refused):
                await registrar.register(OTHER, "late", instance, meta={}, ttl=None)
            with pytest.raises(Refused):
                await registrar.deregister(OTHER, "late", instance)

    beside_a_follower(host.agent.socket, scenario)


def test_the_next_request_finds_a_new_id_though_events_are_late(tmp_path):
    requests = {
        "service/register": {"Name": "busy"},
        "check/register": {"Name": "beat", "ServiceID": "busy", **TTL},
        "check/pass/beat": None,
    }
    with (
        start_agent(tmp_path) as agent,
        HttpDoor(agent.socket, module="tests.doors.http.late_events") as door,
    ):
        for path, body in requests.items():
            assert door.ask(f"/v1/agent/{path}", "PUT", body).status == 200, path


def test_a_registration_is_one_request_to_the_agent(host, monkeypatch):
    async def scenario(follower, _):
        registrar = UnprivilegedRegistrar(follower, write=True)
        monkeypatch.delattr(AsyncDisco, "get")
        monkeypatch.setattr(registrations, "SHOWN_SECONDS", DEADLINE)
        for port in (1, 2, 2):
            await registrar.register(ONE, "once", "1", port=port, meta={}, ttl=None)
        await registrar.deregister(ONE, "once", "1")

    beside_a_follower(host.agent.socket, scenario)


@pytest.mark.parametrize("own", [1, 5])
def test_a_client_that_registers_what_it_has_read_keeps_its_own_weights(host, own):
    name, weights = f"reread{own}", {"Passing": own, "Warning": 1}
    put(host, "service/register", {"Name": name, **({"Weights": weights} if own > 1 else {})})
    host.disco.weight_traffic(name, 19)

    def in_effect():
        (entry,) = host.door.ask(f"/v1/health/service/{name}").json
        (listed,) = host.door.ask(f"/v1/catalog/service/{name}").json
        return entry["Service"]["Weights"]["Passing"], listed["ServiceWeights"]["Passing"]

    wait_until(lambda: in_effect() == (19, 19))
    read = host.door.ask(f"/v1/agent/service/{name}").json
    assert read["Weights"] == host.door.ask("/v1/agent/services").json[name]["Weights"] == weights

    del read["ContentHash"]  # Consul refuses these two fields as well
    read["Name"] = read.pop("Service")
    put(host, "service/register", read | {"Tags": ["v2"]})
    host.disco.weight_traffic(name, None)
    wait_until(lambda: in_effect() == (own, own))

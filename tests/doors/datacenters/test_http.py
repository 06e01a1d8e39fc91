"""Another datacenter through the HTTP door: its own API, and Consul's."""

import asyncio
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from discoagent.client import Disco
from discoagent.consul.definitions import read_service
from discoagent.doors.http.consul import remote, remote_changes
from discoagent.doors.remote import RemoteClient
from tests.doors.datacenters.east import HOSTS
from tests.doors.door import HttpDoor
from tests.doors.http.consul.test_addresses import URLS
from tests.doors.http.consul.test_indexes import as_in_lua
from tests.doors.http.event_streams import Stream
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

# -- the door's own API ----------------------------------------------------------------------------


@pytest.mark.quick
@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("instances?service=web&dc=WEST", {"west 81", "west 82"}),
        ("instances?service=web&dc=East", {"east 80"}),
        ("instances?tag=V2&dc=west", {"west 81"}),
        ("instances?service=only&all&filter=port<85&dc=west", {"west 84"}),
        ("instances?service=none&dc=west", set()),
        ("instances?service=web&failover", {"east 80"}),
        ("instances?service=web&tag=V2&failover", {"west 81"}),
        ("instances?service=none&failover", set()),
        ("resolve/web?dc=west", {"west 81", "west 82"}),
        ("resolve/web?failover", {"east 80"}),
        ("resolve/only?failover&dc=east", {"west 85"}),
    ],
)
def test_lists(east, path, expected):
    found = east.http.ask(f"/v1/{path}")

    assert {f"{it['datacenter']} {it['port']}" for it in found.json} == expected
    assert "X-Disco-Stale-Ms" not in found.headers


def test_the_json_is_that_of_the_library(east):
    with east.there.track("room", "alice"):
        wait_until(lambda: east.here.presence("room", dc="west") and east.here.presence(dc="west"))
        for path, expected in {
            "instances/web/w1?": east.here.get("web/w1", dc="west").to_json(),
            "services?": east.here.services(dc="west"),
            "presence?": east.here.presence(dc="west"),
            "presence?topic=room&": east.here.presence("room", dc="west"),
        }.items():
            assert east.http.ask(f"/v1/{path}dc=west").json == expected
    found = east.http.ask("/v1/datacenters").json
    assert [(it["name"], it["state"]) for it in found] == [("east", "local"), ("west", "reachable")]


def test_a_lookup_by_key_and_a_count(east):
    with (
        east.there.track("room", "alice") as alice,
        east.there.track("room", "bob"),
        east.here.track("room", "alice"),
    ):
        counts = [{"topic": "room", "keys": 2, "metas": 2}]
        wait_until(lambda: east.here.topics("room", "Room", "empty", dc="west") == counts)

        assert east.here.topics("Room", dc="west") == []
        assert east.here.presence("room", key="carol", dc="west") == {}
        found = east.http.ask("/v1/presence?topic=room&key=alice&dc=west").json
        assert found == {"alice": [alice.meta]}
    wait_until(lambda: not east.here.topics("room", dc="west"))


def test_events(east):
    with closing(Stream(east.http, "/v1/watch?service=told&dc=west")) as stream:
        stream.next("synced")
        east.here.register("told", port=1)
        east.there.register("told", port=2)
        token, event = stream.next("added")

    assert (token, event["instance"]["datacenter"], event["instance"]["port"]) == (None, "west", 2)


@pytest.mark.parametrize(
    ("asked", "status", "kind", "field"),
    [
        ("GET /v1/instances?dc=north", 400, "unknown-datacenter", "dc"),
        ("GET /v1/watch?dc=north", 400, "unknown-datacenter", "dc"),
        ("GET /v1/resolve/none?failover", 404, "none", None),
        ("GET /v1/instances/web/none?dc=west", 404, "none", "id"),
        ("GET /v1/resolve/web?dc=west&failover", 400, "invalid", "failover"),
        ("GET /v1/instances?failover", 400, "invalid", "failover"),
        ("GET /v1/instances?service=web&all&failover", 400, "invalid", "failover"),
        ("GET /v1/instances?dc=west&at=-1s", 400, "invalid", "dc"),
        ("GET /v1/watch?dc=west&from=x", 400, "invalid", "from"),
        ("GET /v1/members?dc=west", 400, "invalid", "dc"),
        ("GET /v1/sd/prometheus?dc=west", 400, "invalid", "dc"),
        ("POST /v3/discovery:endpoints?dc=west", 400, "invalid", "dc"),
        ("DELETE /v1/instances/web/w1?dc=west", 400, "invalid", "dc"),
    ],
)
def test_errors(east, asked, status, kind, field):
    method, path = asked.split()
    found = east.http.ask(path, method)

    assert (found.status, *map(found.json["error"].get, ("kind", "field"))) == (status, kind, field)


def test_a_door_with_a_name_of_its_own_has_both(east):
    socket, variables = east.sites["east"]["a"].socket, {"DISCOAGENT_HTTP__DATACENTER": "EU.1"}
    with HttpDoor(socket, variables=variables) as door:
        assert door.ask("/v1/catalog/datacenters").json == ["EU.1", "west"]
        for name in ("EU.1", "east"):
            assert door.ask(f"/v1/members?dc={name}").status == 200
            (row,) = door.ask(f"/v1/catalog/service/web?dc={name}").json
            assert (row["Datacenter"], row["ServicePort"]) == ("EU.1", 80)


# -- Consul's API ----------------------------------------------------------------------------------


def test_a_remote_node_is_not_the_local_one_of_its_name(east):
    here, there = (east.http.ask(f"/v1/catalog/node/a?dc={it}").json for it in ("east", "west"))

    for name, it in (("east", here["Node"]), ("west", there["Node"])):
        assert (it["Datacenter"], it["Address"], it["Meta"]) == (name, HOSTS[name], {"site": name})
    assert here["Node"]["ID"] != there["Node"]["ID"]
    assert (here["Services"]["w1"]["Port"], there["Services"]["w1"]["Port"]) == (80, 81)
    assert east.http.ask("/v1/catalog/nodes?dc=west&near=_agent").json == [there["Node"]]


@pytest.mark.parametrize(
    ("path", "ports"),
    [
        ("web?", [81, 82]),
        ("WEB?tag=v2&", [81]),
        ("big.db?", [83]),
        ("only?", [84, 85]),
        ("only?passing&", [85]),
        ("web?filter=Service.Port==82&", [82]),
        ("web?node-meta=site:west&", [81, 82]),
        ("web?node-meta=site:east&", []),
        ("none?", []),
    ],
)
def test_the_health_of_a_service(east, path, ports):
    found = east.http.ask(f"/v1/health/service/{path}dc=west")

    assert [it["Service"]["Port"] for it in found.json] == ports
    assert found.headers["X-Consul-LastContact"] == "0"


def test_other_lists(east):
    def ask(path):
        return east.http.ask(f"/v1/{path}dc=west").json

    assert ask("catalog/datacenters?") == ["east", "west"]
    assert ask("catalog/services?filter=ServicePort==83&") == {"Big.Db": ["main"]}
    assert [it["ServiceAddress"] for it in ask("catalog/service/web?")] == ["10.2.0.1", "fd00::2"]
    assert [it["ServiceID"] for it in ask("health/checks/web?")] == ["w1", "w2"]
    assert [it["CheckID"] for it in ask("health/state/critical?")] == [
        "_service_maintenance:only-84"
    ]
    assert ask("health/node/a?")[0]["CheckID"] == "serfHealth"
    assert ask("catalog/node/g1?") is None


@pytest.mark.parametrize("path", ["health/service/web?dc=north", "agent/services?dc=west"])
def test_no_path(east, path):
    assert east.http.ask(f"/v1/{path}")[::2] == (500, b"No path to datacenter")


def index_of(answer):
    return int(answer.headers["X-Consul-Index"])


@pytest.fixture
def patient(east):
    """Return a door whose blocking queries only a watch or a poll wakes, with few watches."""
    with HttpDoor(east.sites["east"]["a"].socket, module="tests.doors.datacenters.patient") as door:
        yield door


def blocked(pool, door, path):
    """Return the index of a path, and the future answer of a query that waits for another."""
    index = wait_until(lambda: settled(door, path))
    return index, pool.submit(door.ask, f"/v1/{path}?dc=west&index={index}")


def settled(door, path):
    """Return the index of a path if a query with it waits."""
    index = index_of(door.ask(f"/v1/{path}?dc=west"))
    return index_of(door.ask(f"/v1/{path}?dc=west&index={index}&wait=100ms")) == index and index


def test_blocking_queries_wake_for_their_change_alone(east, patient):
    for name in ("one", "two"):
        east.export(name, port=1)
    with ThreadPoolExecutor(8) as pool:
        _, unchanged = blocked(pool, patient, "health/service/web")
        _, nodes = blocked(pool, patient, "catalog/nodes")
        for path, service in [
            ("health/service/new", "NEW"),
            ("health/service/one", "one"),
            ("catalog/service/two", "two"),
            ("catalog/services", "newer"),
            ("catalog/services", "one"),  # the list stays as it is
            ("catalog/node/a", "one"),
        ]:
            index, woken = blocked(pool, patient, path)
            with east.there.register(service, id="more", port=2):
                after = woken.result(DEADLINE)
                assert index_of(after) > index
                assert (f'"{service}"' if "services" in path else '"more"') in after.body.decode()
                index, woken = blocked(pool, patient, path)
            assert index_of(woken.result(DEADLINE)) > index
        assert not unchanged.done()
        assert not nodes.done()
        patient.signal(signal.SIGTERM)
        assert len(unchanged.result(DEADLINE).json) == 2
    assert patient.code() == 0


def test_an_index_of_14_digits_blocks_and_wakes_on_each_route(east):
    paths = [
        *("catalog/services", "catalog/service/lua", "catalog/nodes", "catalog/node/g1"),
        *("catalog/node-services/g1", "health/service/lua", "health/checks/lua"),
        *("health/node/g1", "health/state/any"),
    ]
    east.export("lua", port=1)
    for path in ("catalog/services", "catalog/service/lua"):
        wait_until(lambda it=path: b'"lua"' in east.http.ask(f"/v1/{it}?dc=west").body)

    def index_that_blocks(path):
        index, began = index_of(east.http.ask(f"/v1/{path}?dc=west")), time.monotonic()
        again = east.http.ask(f"/v1/{path}?dc=west&index={as_in_lua(index)}&wait=100ms")
        return index_of(again) == index and time.monotonic() - began >= 0.1 and index

    def block(path):
        index = wait_until(lambda: index_that_blocks(path))
        asked = f"/v1/{path}?dc=west&index={as_in_lua(index).replace('+', '%2B')}"
        return index, pool.submit(east.http.ask, asked)

    with ThreadPoolExecutor(2 * len(paths)) as pool, Disco(east.sites["west"]["g1"].socket) as g1:
        waiting = list(pool.map(block, paths))
        assert not any(it.done() for _, it in waiting)
        with g1.register("lua", port=2):  # its node is new in the catalog, too
            for path, (index, woken) in zip(paths, waiting, strict=True):
                after = index_of(woken.result(DEADLINE))
                assert float(as_in_lua(after)) == after > index, path
        for names in (["lua"], []):
            wait_until(
                lambda it=names: "g1" not in {n.node for n in east.here.list(*it, dc="west")}
            )


def test_a_url_as_an_address(east):
    definition = read_service({"Name": "url", **URLS}, allow_exec=False)
    fields = ("address", "meta", "tagged_addresses")
    east.export("url", **{it: getattr(definition, it) for it in fields})

    (entry,) = wait_until(lambda: east.http.ask("/v1/health/service/url?dc=west").json)
    assert entry["Service"] == entry["Service"] | URLS


def test_watches_are_shared_bounded_and_ended(east, monkeypatch):
    monkeypatch.setattr(remote_changes, "SERVICE_WATCHES_MAX", 3)
    monkeypatch.setattr(remote_changes, "EMPTY_WATCHES_MAX", 1)
    monkeypatch.setattr(remote_changes, "LINGER_SECONDS", 0)
    scopes = set()

    async def run():
        async with RemoteClient(east.sites["east"]["a"].socket) as disco, asyncio.timeout(DEADLINE):
            changes = remote_changes.RemoteChanges(disco)

            async def wait(name):
                await changes.wait("west", name, 0, 0.1, exists=not name.startswith("r"))
                scopes.update(changes._watches)

            await asyncio.gather(*map(wait, ("r1", "r2", "web", "WEB", "only", "Big.Db")))
            while changes._watches or len(asyncio.all_tasks()) > 1:
                await asyncio.sleep(0.01)

    asyncio.run(run())

    assert scopes == {("west", it) for it in ("r1", "web", "only")}


def test_an_index_that_was_forgotten_rises(monkeypatch):
    monkeypatch.setattr(remote, "INDEXES_MAX", 1)
    indexes = remote.Indexes()
    first = indexes.of("web", 1)
    assert indexes.of("web", 1) == first
    indexes.of("db", 1)
    assert indexes.of("web", 1) > first


@pytest.mark.doors
def test_py_consul(east):
    consul = pytest.importorskip("consul", reason="needs py-consul: pip install --group doors")
    east.export("queue", port=1, tags=["v2"])
    with consul.Consul(port=east.http.port, dc="west") as client, ThreadPoolExecutor() as pool:
        assert client.catalog.datacenters() == ["east", "west"]
        assert client.catalog.services()[1]["queue"] == ["v2"]
        assert [it["Address"] for it in client.catalog.nodes()[1]] == [HOSTS["west"]]
        index, (entry,) = client.health.service("queue", passing=True, tag="v2")
        assert entry["Node"]["Datacenter"] == "west"
        woken = pool.submit(client.health.service, "queue", index=index, passing=True)
        east.there.maint("queue/queue-1")
        after, found = woken.result(DEADLINE)
        assert (int(after) > int(index), found) == (True, [])
        with pytest.raises(consul.ConsulException, match="No path to datacenter"):
            client.health.service("queue", dc="north")


def test_the_metrics_of_the_cluster_have_the_datacenters(east):
    reachable = b'discoagent_datacenter_state{datacenter="west",state="reachable"} 1\n'

    wait_until(lambda: reachable in east.http.ask("/metrics/cluster").body)

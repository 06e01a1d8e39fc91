"""What Consul's clients read of instances from other sources, other nodes and other users."""

import signal
import time
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import quote

import pytest

from discoagent import Check
from discoagent.client import Disco
from discoagent.consul.names import service_name
from tests.agent.harness import Cluster, scratch_directory
from tests.agent.users import STRANGER, as_user
from tests.doors.door import Host, HttpDoor, ask
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough


def get(door, path):
    found = door.ask(f"/v1/{path}")
    assert found.status == 200, found.body
    return found.json


def states(rows):
    return {it["CheckID"]: it["Status"] for it in rows}


def shown(door, service):
    """Return the states of the checks of a service's only instance, once there is one."""
    (entry,) = wait_until(lambda: get(door, f"health/service/{service}"))
    return states(entry["Checks"])


def index_of(door, path):
    return door.ask(f"/v1/{path}").headers["X-Consul-Index"]


def woken(door, paths, change):
    """Return the answers of blocking queries, whose wait is longer than a test lasts."""
    asked = [f"{it}{'&' if '?' in it else '?'}index={index_of(door, it)}" for it in paths]
    with ThreadPoolExecutor(len(paths)) as clients:
        waiting = [clients.submit(get, door, it) for it in asked]
        change()
        return [it.result(DEADLINE) for it in waiting]


@pytest.fixture(scope="module")
def pair():
    """Return the door of the node `b`, and clients of `a` and `b`, in the racks 1 and 2."""
    with Cluster() as cluster:
        for node, rack in {"a": 1, "b": 2}.items():
            cluster.start(node, settings={"labels.rack": f'"{rack}"', "labels.hall": "x"})
        cluster.wait_acquainted()
        with (
            HttpDoor(cluster["b"].socket) as door,
            Disco(cluster["a"].socket) as a,
            Disco(cluster["b"].socket) as b,
        ):
            a.register("web", id="far", port=1, tags=["old"], meta={"env": "prod"}, static=True)
            b.register("web", id="near", port=2, tags=["new"], static=True)
            wait_until(lambda: len(get(door, "health/service/web?node-meta=hall:x")) == 2)
            yield door, a, b


def test_checks_with_an_id_are_their_own_on_every_node(pair):
    door, a, _ = pair
    named = Check.ttl("1h", id="beat", name="Beat", notes="why", initial="warning")
    a.register("mixed", id="m", static=True, tags=["t"], check=[Check.ttl("1h"), named])

    assert shown(door, "mixed") == {
        "serfHealth": "passing",
        "service:m": "critical",
        "beat": "warning",
    }
    _, beat = get(door, "health/checks/mixed")
    assert (beat["Name"], beat["Notes"], beat["Type"]) == ("Beat", "why", "ttl")
    assert (beat["Node"], beat["ServiceID"], beat["ServiceTags"]) == ("a", "m", ["t"])
    assert get(door, "health/state/warning") == [beat]
    assert beat in get(door, "health/node/A")
    assert "beat" not in get(door, "agent/checks")
    a.deregister("mixed/m")
    wait_until(lambda: not get(door, "health/checks/mixed"))


def test_the_summary_check_stays_beside_named_ones(host):
    """An instance of the library keeps it; so does one of a released door, by its own id."""
    host.disco.register("plain", id="p", static=True, check=Check.ttl("1h", id="extra"))
    host.disco.register("former", static=True, meta={"via": "http/0", "consul-check-id": "old"})

    assert shown(host.door, "plain") == {
        "serfHealth": "passing",
        "service:p": "critical",
        "extra": "critical",
    }
    assert shown(host.door, "former") == {"serfHealth": "passing", "old": "passing"}


@pytest.mark.parametrize("mode", ["maint", "drain"])
def test_maintenance_of_an_instance_is_a_check(host, mode):
    host.disco.register(mode, id=mode, static=True)
    before = shown(host.door, mode)
    if mode == "maint":
        host.disco.maint(f"{mode}/{mode}", reason="deploy")
    else:
        host.disco.drain(f"{mode}/{mode}")
    wait_until(lambda: not get(host.door, f"health/service/{mode}?passing"))

    check_id = f"_service_maintenance:{mode}"
    assert shown(host.door, mode) == {**before, check_id: "critical"}
    check = get(host.door, "agent/checks")[check_id]
    assert check["Name"] == "Service Maintenance Mode"
    assert check["Notes"].startswith("deploy" if mode == "maint" else "draining")
    found = host.door.ask(f"/v1/agent/health/service/name/{mode}?format=text")
    assert (found.status, found.body) == (503, b"maintenance")


@pytest.mark.release_only
def test_the_checks_and_maintenance_of_another_node_wake_queries(pair):
    door, a, _ = pair
    paths = ["health/service/web?passing", "health/state/critical", "health/node/a"]
    nodes = index_of(door, "catalog/nodes")
    for check_id, begin, end in [
        ("_node_maintenance", lambda: a.maint(reason="disk"), lambda: a.maint(on=False)),
        (
            "disk",
            lambda: a.add_check(None, Check.ttl("1h", id="disk")),
            lambda: a.remove_check(None, "disk"),
        ),
    ]:
        passing, *_ = woken(door, paths, begin)

        assert [it["Service"]["ID"] for it in passing] == ["near"]
        far = get(door, "health/service/web?tag=old")[0]["Checks"]
        assert states(far) == {
            "serfHealth": "passing",
            check_id: "critical",
            "service:far": "critical" if check_id == "disk" else "passing",
        }
        (critical,) = wait_until(
            lambda: [it for it in get(door, "health/state/critical") if not it["ServiceID"]]
        )
        assert critical["CheckID"] == check_id
        assert critical in get(door, "health/node/a")
        end()
        wait_until(lambda: not get(door, paths[1]) and len(get(door, paths[0])) == 2)
    assert index_of(door, "catalog/nodes") == nodes


def test_a_node_without_instances_wakes_queries():
    with scratch_directory() as directory, Host(directory) as host:
        wait_until(lambda: get(host.door, "health/node/a"))
        paths = ["health/node/a", "health/state/any"]
        for rows in woken(host.door, paths, lambda: host.disco.maint(reason="disk")):
            assert [(it["Name"], it["Notes"]) for it in rows[1:]] == [
                ("Node Maintenance Mode", "disk")
            ]

        host.disco.add_check(None, Check.ttl("1h", id="disk"))
        host.disco.ttl(None, "pass", "half full", check="disk")
        wait_until(lambda: "disk" in states(get(host.door, "health/node/a")))
        assert get(host.door, "agent/checks")["disk"]["Output"] == "half full"
        assert b"half full" not in host.door.ask("/v1/agent/checks", Discoagent_Check="1").body
        assert get(host.door, "agent/self")["Stats"]["agent"] == {"services": "0", "checks": "2"}


def test_a_query_for_a_node_is_not_woken_by_another(pair):
    door, a, b = pair
    path = "catalog/node/b"
    index = index_of(door, path)
    a.register("elsewhere", static=True)
    shown(door, "elsewhere")
    assert index_of(door, path) == index

    (found,) = woken(door, [path], lambda: b.register("here", id="h", static=True))
    assert (found["Node"]["Node"], set(found["Services"])) == ("b", {"near", "h"})
    assert get(door, "catalog/node-services/b")["Services"] == [*found["Services"].values()]
    assert (get(door, "catalog/node/none"), get(door, "health/node/none")) == (None, [])


def test_a_node_that_joins_wakes_a_query_by_its_labels():
    """Its instances arrive before its labels do."""
    with Cluster("a") as cluster, HttpDoor(cluster["a"].socket) as door:
        wait_until(lambda: get(door, "catalog/nodes"))
        with Disco(cluster.start("b", settings={"labels.rack": '"1"'}).socket) as b:
            b.register("late", static=True)
        for path in ("health/service/late", "catalog/services"):
            found = door.ask(f"/v1/{path}?node-meta=rack:1")
            while not found.json:
                found = door.ask(
                    f"/v1/{path}?node-meta=rack:1&index={found.headers['X-Consul-Index']}"
                )


@pytest.mark.parametrize(
    ("path", "node_of"),
    [
        ("catalog/nodes", lambda it: it["Node"]),
        ("catalog/service/web", lambda it: it["Node"]),
        ("health/service/web", lambda it: it["Node"]["Node"]),
        ("health/checks/web", lambda it: it["Node"]),
        ("health/state/passing", lambda it: it["Node"]),
    ],
)
def test_node_meta_and_near(pair, path, node_of):
    def nodes(query):
        return list(dict.fromkeys(map(node_of, get(pair[0], f"{path}?{query}"))))

    assert nodes("node-meta=rack:1&node-meta=hall:x") == ["a"]
    assert nodes("node-meta=rack:1&node-meta=hall:y") == []
    assert nodes("near=_agent") == ["b", "a"]
    assert nodes("near=a") == nodes("filter=") == ["a", "b"]


@pytest.mark.parametrize(
    ("path", "expression", "count"),
    [
        ("catalog/nodes", "Meta.rack == 1", 1),
        ("catalog/services", "ServiceMeta.env == prod", 1),
        ("catalog/service/web", 'ServiceMeta["env"] != prod', 1),
        ("health/service/web", "Checks.Status == passing and old in Service.Tags", 1),
        ("health/service/web", "Service.Connect.Native == true", 0),
        ("health/checks/web", "ServiceID == far", 1),
        ("health/state/any", "CheckID == serfHealth", 2),
        ("health/node/a", "ServiceName == web", 1),
        ("agent/services", "Port == 2", 1),
        ("agent/checks", "new in ServiceTags", 1),
    ],
)
def test_filters(pair, path, expression, count):
    """A wrong one is refused at once, also in a blocking query."""
    door = pair[0]
    assert len(get(door, f"{path}?filter={quote(expression)}")) == count
    wrong = door.ask(f"/v1/{path}?filter=Odd==1&index={index_of(door, path)}")
    assert (wrong.status, b"Odd" in wrong.body) == (400, True)


def test_the_list_of_services_by_labels(pair):
    door, a, _ = pair
    path = "catalog/services?node-meta=rack:1"
    assert get(door, path)["web"] == ["old"]
    (found,) = woken(door, [path], lambda: a.register("web", id="more", tags=["x"], static=True))
    assert found["web"] == ["old", "x"]
    (found,) = woken(door, [path], lambda: a.deregister("web/more"))
    assert found["web"] == ["old"]


def test_original_names_and_extras(host):
    name = "Order API/#1"
    host.disco.register(
        service_name(name),
        id="o",
        static=True,
        address="shop.test",
        display_name=name,
        weights={"passing": 10, "warning": 2},
        tagged_addresses={"wan": ["192.0.2.1", 80]},
        tag_override=True,
    )
    expected = {
        "Weights": {"Passing": 10, "Warning": 2},
        "TaggedAddresses": {"wan": {"Address": "192.0.2.1", "Port": 80}},
        "EnableTagOverride": True,
    }

    (entry,) = wait_until(lambda: get(host.door, f"health/service/{quote(name.lower())}"))
    assert entry["Service"] == {**entry["Service"], **expected, "Service": name}
    (row,) = get(host.door, f"catalog/service/{quote(name)}")
    assert {key: row[f"Service{key}"] for key in expected} == expected
    assert name in get(host.door, "catalog/services")
    assert len(get(host.door, f"agent/health/service/name/{quote(name)}")) == 1


def test_names_that_differ_by_case_are_one_service(host):
    for name in ("Both", "both"):
        host.disco.register(name, static=True)
    wait_until(lambda: len(get(host.door, "health/service/both")) == 2)


def test_a_query_by_hash_waits_for_the_definition(host):
    """Neither the state of the instance nor another instance of the service is part of it."""
    host.disco.register("hashed", id="h", static=True, check=Check.ttl("1h", initial="passing"))
    shown(host.door, "hashed")
    first = host.door.ask("/v1/agent/service/h")
    known = first.json["ContentHash"]
    assert first.headers["X-Consul-ContentHash"] == known
    began = time.monotonic()
    assert get(host.door, f"agent/service/h?hash={known}&wait=100ms") == first.json
    assert time.monotonic() - began >= 0.1

    with ThreadPoolExecutor(1) as client:
        waiting = client.submit(get, host.door, f"agent/service/h?hash={known}")
        host.disco.ttl("hashed/h", "warn")
        wait_until(lambda: host.door.ask("/v1/agent/health/service/id/h").status == 429)
        host.disco.register("hashed", id="h", static=True, port=9)
        assert waiting.result(DEADLINE)["Port"] == 9
    for path in ("service", "health/service/id", "health/service/name"):
        assert host.door.ask(f"/v1/agent/{path}/none").status == 404


@pytest.mark.root
def test_only_the_owner_reads_the_output(host):
    """Nor can another user guess it with a filter."""
    host.disco.register("told", id="t", static=True, check=Check.ttl("1h", id="told"))
    host.disco.ttl("told/t", "fail", "a secret", check="told")
    shown(host.door, "told")
    guess = f"/v1/agent/checks?filter={quote('secret in Output')}"

    assert host.door.ask(guess).json["told"]["Output"] == "a secret"
    assert as_user(STRANGER, lambda: ask(host.door.port, guess)).json == {}
    assert host.door.ask(guess, Discoagent_Check="1").json == {}
    assert b"secret" not in host.door.ask("/v1/health/service/told").body


@pytest.mark.parametrize(
    "asked",
    [
        *("PUT kv/a", "DELETE kv/a", "PUT txn", "PUT session/create", "POST query", "GET query/a"),
        *("PUT config", "GET snapshot", "GET operator/raft/configuration", "GET connect/ca/roots"),
        *("PUT event/fire/a", "PUT catalog/register", "PUT catalog/deregister"),
    ],
)
def test_what_is_missing_says_so(host, asked):
    method, path = asked.split()
    found = host.door.ask(f"/v1/{path}", method)
    assert (found.status, found.body[:18]) == (501, b"discoagent has no ")


def test_reading_keys_is_logged_once(host):
    with HttpDoor(host.agent.socket) as door:
        assert [door.ask(f"/v1/kv/{key}").status for key in ("one", "two")] == [404, 404]
        door.line("reads the key .one")
        door.signal(signal.SIGTERM)
        door.code()
        assert sum("reads the key" in it for it in door.lines) == 1


def test_of_two_instances_with_one_id_that_from_http_is_shown(host):
    """A client of Consul must find its own, whatever other programs call theirs."""
    for service in ("a-first", "z-last"):
        host.disco.register(service, id="shared", static=True)
        shown(host.door, service)
    body = {"Name": "middle", "ID": "shared"}
    assert host.door.ask("/v1/agent/service/register", "PUT", body).status == 200

    assert get(host.door, "agent/services")["shared"]["Service"] == "middle"
    assert get(host.door, "agent/service/shared")["Service"] == "middle"

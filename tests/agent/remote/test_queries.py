"""Queries and watches of other datacenters, on real agents that no test here disturbs."""

import msgpack
import pytest

from discoagent.errors import InvalidRequest, NoInstance
from tests.agent.harness import PATIENT
from tests.agent.sites import Sites
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

STATIC = {"lifetime": ["static"]}


@pytest.fixture(scope="module")
def sites():
    with Sites(
        "east", "west", gateways=2, export=["web", "api-*"], topics=["room:*"], program=PATIENT
    ) as sites:
        yield sites


@pytest.fixture
def east(sites):
    with sites["east"]["a"].raw() as asker:
        yield asker


@pytest.fixture
def west(sites):
    with sites["west"]["a"].raw() as asker:
        yield asker


def names(instances):
    return [it.name for it in instances]


@pytest.mark.parametrize("length", [63, 64])
def test_a_long_name_of_a_datacenter_fails_only_its_request(east, length):
    for operation in ("list", "watch"):
        assert east.refusal(operation, dc="x" * length).kind == "unknown-datacenter"

    assert east.list(f"api-after-{length}", dc="west") == []


@pytest.mark.quick
def test_a_remote_instance_is_the_owners_with_its_datacenter(east, west):
    made = west.register("web", port=80, tags=["v2"], meta={"k": "v"}, **STATIC)
    here = east.register("web", port=81, **STATIC)

    (found,) = wait_until(lambda: east.list("web", dc="WEST"))

    assert (made.datacenter, here.datacenter) == ("west", "east")
    assert found.to_json() == made.to_json()
    assert found.node_address == made.address
    assert east.list("web") == east.list("web", dc="east") == [here]
    assert east.list("web", dc="west", tags=["v1"]) == []
    assert names(east.list("web", dc="west", filter='meta.k == "v"')) == [made.name]
    assert east.ask("get", id="web/web-80", dc="west")["row"][:3] == ["web", "web-80", "a"]
    assert east.ask("get", id="web-80", dc="west")["row"][7] == "west"
    assert isinstance(east.refusal("get", id="web-81", dc="west"), NoInstance)
    quality = east.ask("list", services=["web"], dc="west")
    assert quality.keys() == {"partial", "datacenter", "age_ms"}


@pytest.mark.quick
@pytest.mark.parametrize("node", ["a", "g1"])
def test_a_watch_has_each_change_with_its_cause(sites, west, node):
    service = f"api-{node}"
    with sites["east"][node].raw() as asker:
        events = asker.watch(service, dc="west")
        assert events.present() == []
        seen = []
        for operation, arguments in [
            ("register", {"service": service, "port": 1, "id": "one", **STATIC}),
            ("maint", {"id": f"{service}/one", "on": True}),
            ("deregister", {"id": f"{service}/one"}),
        ]:
            west.ask(operation, **arguments)
            seen.append(next(events))

    assert [(it.kind, it.cause, it.token) for it in seen] == [
        ("added", "registered", None),
        ("updated", "maint", None),
        ("removed", "deregistered", None),
    ]
    assert seen[-1].before.datacenter == "west"


@pytest.mark.release_only
def test_names_match_exactly_unless_any_case_is_asked_for(east, west):
    west.register("api-Mixed", port=1, **STATIC)
    west.ask("seen", wait_ms=20_000)
    exact = east.watch("api-mixed", dc="west")
    loose = east.watch("API-MIXED", dc="west", any_case=True)
    assert (exact.present(), len(loose.present())) == ([], 1)

    for service in ("api-MIXED", "api-mixed"):
        west.register(service, port=2, **STATIC)

    assert [next(loose).instance.service for _ in range(2)] == ["api-MIXED", "api-mixed"]
    assert next(exact).instance.service == "api-mixed"
    assert [it.service for it in east.list("api-Mixed", "web-none", dc="west")] == ["api-Mixed"]
    assert len(east.list("api-mixed", dc="west", any_case=True)) == 3
    assert len(east.list("Api-mixed", failover=True, any_case=True)) == 3
    assert east.list("Api-mixed", failover=True) == []


def test_what_is_not_exported_does_not_exist(east, west):
    for service in ("secret", "api-open"):
        west.register(service, port=5, **STATIC)
    for topic in ("staff", "room:1"):
        west.ask("track", topic=topic, key="ann", **STATIC)

    wait_until(lambda: east.ask("topics", dc="west")["topics"])
    services = [name for name, _ in east.ask("services", dc="west")["services"]]

    assert "api-open" in services
    assert "secret" not in services
    assert east.list("secret", dc="west") == []
    assert east.ask("topics", dc="west")["topics"] == [["room:1", 1, 1]]
    _, _, (row,) = east.answer_to(east.send("presence", topic="room:1", dc="west"))
    assert (msgpack.unpackb(row[5])[0], *row[6:8]) == ("ann", "presence", "west")


@pytest.mark.release_only
def test_a_large_view_arrives_whole(east, west):
    meta = {"text": "x" * 500}
    sent = [west.send("register", service="api-big", id=f"i{n}", meta=meta) for n in range(2000)]
    for number in sent:
        west.answer_to(number)
    west.ask("seen", wait_ms=20_000)

    found = wait_until(lambda: listed_or_none(east, "api-big"))

    assert names(found) == names(west.list("api-big"))


def listed_or_none(asker, service):
    number = asker.send("list", services=[service], dc="west")
    while (status := asker.answer_to(number)[1]) == 2:
        pass
    return asker.list(service, dc="west") if status == 0 else None


@pytest.mark.quick
def test_failover_takes_the_local_instances_while_there_are_usable_ones(east, west):
    west.register("api-db", port=1, **STATIC)
    east.register("api-db", port=2, **STATIC)
    assert [it.datacenter for it in east.list("api-db", failover=True)] == ["east"]

    east.ask("maint", id="api-db", on=True)

    found = wait_until(lambda: east.list("api-db", failover=True))
    assert [(it.datacenter, it.port) for it in found] == [("west", 1)]
    assert east.ask("list", services=["api-none"], failover=True)["unreachable"] == []


def test_the_datacenters_are_listed_and_examined(east):
    own, other = east.ask("datacenters")["datacenters"]
    found = {subject: state for subject, state, *_ in east.ask("examine")["diagnoses"]}

    assert (own["name"], own["state"], own["gateways"]) == ("east", "local", 2)
    assert (other["name"], other["state"], other["error"]) == ("west", "reachable", None)
    assert other["rtt_ms"] > 0
    assert (found["gateways"], found["datacenter west"]) == ("ok", "ok")
    assert east.ask("status")["gateways"] == ["g1", "g2"]
    assert [it["gateway"] for it in east.ask("members")["members"]] == [False, True, True]


@pytest.mark.parametrize("operation", ["list", "watch", "services"])
def test_an_unknown_datacenter_is_refused_with_the_known_ones(east, operation):
    error = east.refusal(operation, dc="north")

    assert (error.code, error.kind) == (2, "unknown-datacenter")
    assert error.message == "dc: north is unknown; the datacenters are east, west"


def test_arguments_that_exclude_each_other(east):
    events = east.watch("none")
    token = next(events).token

    for operation, arguments in [
        ("watch", {"dc": "west", "token": token}),
        ("list", {"services": ["web"], "dc": "west", "failover": True}),
        ("list", {"failover": True}),
    ]:
        assert isinstance(east.refusal(operation, **arguments), InvalidRequest)


def test_each_datacenter_has_its_own_traffic_rules(east, west):
    for it in (east, west):
        it.register("api-ruled", port=1, **STATIC)

    west.ask("change-traffic", action="pause", service="api-ruled", force=True)

    wait_until(
        lambda: [it.state for it in east.list("api-ruled", dc="west") if it.paused] == ["maint"]
    )
    assert [it.state for it in east.list("api-ruled")] == ["passing"]
    assert east.ask("traffic")["rules"] == []

"""The part of Consul's API that the door has, as its clients depend on it."""

import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from discoagent import Check
from tests.doors.door import Answer, Host
from tests.waiting import DEADLINE, wait_until

REGISTER = "/v1/agent/service/register"


def register(host: Host, **fields: object) -> Answer:
    """Register a service as Consul's clients do."""
    return host.door.ask(REGISTER, "PUT", fields)


def status(host: Host, service: str) -> str | None:
    """Return the state of the only instance of a service as Consul's clients see it."""
    found = host.door.ask(f"/v1/health/service/{service}").json
    return found[0]["Checks"][1]["Status"] if found else None


def test_lists_are_never_null(host: Host) -> None:
    """Each answer has the headers that clients demand; another `index` is answered at once."""
    for path, expected in {
        "/v1/catalog/services": {},
        "/v1/catalog/service/none": [],
        "/v1/health/service/none?passing&stale&cached&near=_agent": [],
        "/v1/health/state/critical?index=1&wait=10m": [],
        "/v1/health/checks/none": [],
        "/v1/agent/checks": {},
        "/v1/agent/services": {},
        "/v1/catalog/datacenters": ["dc1"],
        "/v1/status/peers?pretty": ["127.0.0.1:8300"],
    }.items():
        found = host.door.ask(path)
        assert (found.status, found.json) == (200, expected), path
        assert int(found.headers["X-Consul-Index"]) > 0
        assert found.headers["X-Consul-KnownLeader"] == "true"
        assert found.headers["X-Consul-LastContact"] == "0"


def test_an_instance(host: Host) -> None:
    """It has an address, the id of its node, and two checks; `passing` needs no value."""
    host.disco.register("web", port=80, tags=["V2"], meta={"zone": "a"}, static=True)
    host.disco.register("web", port=81, static=True)
    host.disco.maint("web/web-81")
    wait_until(lambda: len(host.door.ask("/v1/health/service/web?passing").json) == 1)
    assert len(host.door.ask("/v1/health/service/web").json) == 2
    (entry,) = host.door.ask("/v1/health/service/web?tag=v2&dc=dc1").json
    service, node = entry["Service"], entry["Node"]
    assert (service["ID"], service["Port"], service["Address"]) == ("web-80", 80, "127.0.0.1")
    assert (service["Tags"], service["Meta"]) == (["V2"], {"zone": "a"})
    assert (node["Node"], len(node["ID"]), node["Address"]) == ("a", 36, "127.0.0.1")
    assert [it["CheckID"] for it in entry["Checks"]] == ["serfHealth", "service:web-80"]
    (listed,) = host.door.ask("/v1/catalog/service/web?tag=v2").json
    assert (listed["ServiceAddress"], listed["ServicePort"], listed["ID"]) == (
        "127.0.0.1",
        80,
        node["ID"],
    )
    assert host.door.ask("/v1/catalog/services").json["web"] == ["V2"]
    assert [it["Node"] for it in host.door.ask("/v1/catalog/nodes").json] == ["a"]


@pytest.mark.parametrize(
    ("path", "code", "text"),
    [
        ("/v1/catalog/services?dc=dc2", 500, "No path to datacenter"),
        ("/v1/health/service/web?filter=x", 400, "filter"),
        ("/v1/catalog/nodes?peer=b", 400, "peer: is not supported"),
        ("/v1/health/service/web?index=-1", 400, "index: must be a number"),
        ("/v1/health/service/web?index=1&wait=5", 400, "wait: must be a duration"),
        ("/v1/health/state/odd", 400, "state: must be"),
        ("/v1/kv/x", 404, ""),
        ("/v1/acl/tokens", 401, "ACL support disabled"),
    ],
)
def test_what_is_not_supported(host: Host, path: str, code: int, text: str) -> None:
    """It is refused, never answered wrongly."""
    found = host.door.ask(path)
    assert (found.status, found.body[: len(text)].decode()) == (code, text)
    assert text or not found.body


@pytest.mark.parametrize(
    ("fields", "lifetime", "checks"),
    [
        ({"Name": "made", "Port": 1}, "static", []),
        ({"name": "made", "checks": None, "connect": None, "tags": [""]}, "static", []),
        ({"Name": "made", "Check": {"TTL": "30s"}}, "static", ["ttl"]),
        (
            {"Name": "made", "Checks": [{"HTTP": "http://127.0.0.1:1/x", "Interval": "1s"}]},
            "static",
            ["http"],
        ),
        ({"NAME": "made", "check": {"tcp": "127.0.0.1:1", "interval": "1m30s"}}, "static", ["tcp"]),
    ],
)
def test_registrations(host: Host, fields: Any, lifetime: str, checks: list[str]) -> None:
    """The letters of the keys may have any case. A TTL makes no lease."""
    assert register(host, **fields, ID="any id/1").status == 200
    (made,) = host.disco.list("made", all=True)
    assert (made.lifetime.kind, [it["kind"] for it in made.checks]) == (lifetime, checks)
    assert host.door.ask("/v1/agent/services").json["any id/1"]["Service"] == "made"
    assert host.door.ask("/v1/agent/service/deregister/any%20id%2F1", "PUT").status == 200
    assert host.disco.list("made", all=True) == []


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({}, "Name: must be given"),
        ({"Name": "x", "Connect": {"Native": True}}, "Connect: is not supported"),
        ({"Name": "x", "Proxy": {"a": 1}}, "Proxy: is not supported"),
        ({"Name": "x", "Check": {"Args": ["true"]}}, "Args: is not supported"),
        ({"Name": "x", "Check": {"Interval": "1s"}}, "Check: must have TTL, HTTP, TCP or GRPC"),
        ({"Name": "x", "Check": {"TTL": "soon"}}, "TTL: must be a duration"),
        ({"Name": "x", "\ud800": 1}, "?: is not supported"),
    ],
)
def test_registrations_that_are_refused(host: Host, fields: Any, text: str) -> None:
    """The answer names the field."""
    found = register(host, **fields)
    assert (found.status, found.body[: len(text)].decode()) == (400, text)


def checks(host: Host, state: str) -> set[str]:
    """Return the ids of all checks in a state."""
    return {it["CheckID"] for it in host.door.ask(f"/v1/health/state/{state}").json}


def test_reports(host: Host) -> None:
    """An instance with a TTL is critical until its client reports."""
    check = {"CheckID": "beat", "TTL": "30s"}
    assert register(host, Name="told", Check=check).status == 200
    assert status(host, "told") == "critical"
    for how, word in {"pass": "passing", "warn": "warning", "fail": "critical"}.items():
        assert host.door.ask(f"/v1/agent/check/{how}/beat?note=n", "PUT").status == 200
        assert status(host, "told") == word
        assert [it for it in ("passing", "warning", "critical") if "beat" in checks(host, it)] == [
            word
        ]
        assert {"beat", "serfHealth"} <= checks(host, "any")
        assert [it["Status"] for it in host.door.ask("/v1/health/checks/told").json] == [word]
        assert host.door.ask("/v1/agent/checks").json["beat"]["Status"] == word
    update = {"Status": "passing", "Output": "fine"}
    assert host.door.ask("/v1/agent/check/update/beat", "PUT", update).status == 200
    assert status(host, "told") == "passing"
    for wrong in ({}, {"Status": "pass"}, {"Status": ["passing"]}):
        assert host.door.ask("/v1/agent/check/update/beat", "PUT", wrong).status == 400
    assert host.door.ask("/v1/agent/check/pass/none", "PUT").status == 404


UP = {"TTL": "1h", "Status": "passing"}
TTL, TCP = {"TTL": "30s"}, {"TCP": "127.0.0.1:1", "Interval": "10s"}


@pytest.mark.parametrize(
    ("checks", "reported"),
    [
        ([TTL], "service:mixed"),
        ([TTL, TCP], "service:mixed:1"),
        ([TCP, TTL], "service:mixed:2"),
        ([{**TCP, "CheckID": "port"}, {**TTL, "CheckID": "beat"}], "beat"),
    ],
)
def test_reports_to_one_of_several_checks(host: Host, checks: Any, reported: str) -> None:
    """Consul numbers those without an id; the client reports to the one with a TTL."""
    assert register(host, Name="mixed", Checks=checks).status == 200
    assert host.door.ask(f"/v1/agent/check/pass/{reported}", "PUT").status == 200


def test_reports_for_an_instance_without_a_lease(host: Host) -> None:
    """Another program of the same user has registered it, with a `ttl` check."""
    host.disco.register("static", port=1, static=True, check=Check.ttl("1m"))
    wait_until(lambda: status(host, "static") == "critical")
    for how, word in {"pass": "passing", "warn": "warning"}.items():
        assert host.door.ask(f"/v1/agent/check/{how}/service:static-1", "PUT").status == 200
        assert status(host, "static") == word


def test_the_id_of_an_instance_of_another_program(host: Host) -> None:
    """Ids are unique for a client of Consul; a program that uses the agent may have the same."""
    host.disco.register("apart", id="1", port=1, static=True)
    assert register(host, Name="made-here", ID="1", Check=TTL).status == 200
    assert host.door.ask("/v1/agent/check/pass/service:1", "PUT").status == 200
    assert (status(host, "apart"), status(host, "made-here")) == ("passing", "passing")
    assert host.door.ask("/v1/agent/service/deregister/1", "PUT").status == 200
    assert (status(host, "apart"), status(host, "made-here")) == ("passing", None)


def test_an_id_moves_to_another_service(host: Host) -> None:
    """The former instance ends, but not if the new registration is refused."""
    assert register(host, Name="former", ID="moving", Check=UP).status == 200
    assert register(host, Name="latter", ID="moving", Port=70_000).status == 400
    assert status(host, "former") == "passing"
    assert register(host, Name="latter", ID="moving", Check=UP).status == 200
    assert (status(host, "former"), status(host, "latter")) == (None, "passing")


def test_lists_change_only_with_their_content(host: Host) -> None:
    """A query that waits for new services or nodes is not answered for other meta."""
    paths = ["/v1/catalog/services", "/v1/catalog/nodes"]

    def indexes() -> list[str]:
        return [host.door.ask(path).headers["X-Consul-Index"] for path in paths]

    assert register(host, Name="listed", Port=1, Tags=["a"]).status == 200
    services, nodes = indexes()
    assert register(host, Name="listed", Port=1, Tags=["a"], Meta={"k": "v"}).status == 200
    assert indexes() == [services, nodes]
    path = f"{paths[0]}?index={services}&wait="
    assert host.door.ask(f"{path}10ms").headers["X-Consul-Index"] == services
    with ThreadPoolExecutor(1) as client:
        waiting = client.submit(host.door.ask, f"{path}1m")
        assert register(host, Name="listed", Port=1, Tags=["b"]).status == 200
        found = waiting.result(DEADLINE)
    assert (found.json["listed"], indexes()) == (["b"], [found.headers["X-Consul-Index"], nodes])


def test_the_letters_of_a_name_may_have_another_case(host: Host) -> None:
    """Consul ignores it, and some clients change it, because host names have none."""
    index = host.door.ask("/v1/health/service/myapp").headers["X-Consul-Index"]
    with ThreadPoolExecutor(1) as client:
        waiting = client.submit(host.door.ask, f"/v1/health/service/myapp?index={index}")
        assert register(host, Name="MyApp").status == 200
        (found,) = waiting.result(DEADLINE).json
    assert found["Service"]["Service"] == "MyApp"
    assert len(host.door.ask("/v1/catalog/service/MYAPP").json) == 1


def test_there_are_no_keys(host: Host) -> None:
    """A client that watches a key, such as Fabio, waits for it and does not ask without a pause."""
    found = host.door.ask("/v1/kv/fabio/config?recurse")
    began = time.monotonic()
    index = found.headers["X-Consul-Index"]
    again = host.door.ask(f"/v1/kv/fabio/config?recurse&index={index}&wait=100ms&pretty")
    assert time.monotonic() - began >= 0.1
    assert (found.status, again.status, again.headers["X-Consul-Index"]) == (404, 404, index)

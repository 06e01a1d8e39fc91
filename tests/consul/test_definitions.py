"""Consul's definitions of services and checks in our terms."""

import pytest

from discoagent.consul import files, names
from discoagent.consul.definitions import read_check, read_service
from discoagent.errors import InvalidRequest
from discoagent.model.check import Check

TTL, TCP, HTTP = {"TTL": "30s"}, {"TCP": "db:1"}, {"HTTP": "http://db/"}
USUAL = {"interval": 10, "timeout": 10, "fall": 1}


def service(**fields):
    return read_service({"Name": "web", **fields}, allow_exec=False)


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"TTL": "48h"}, Check.ttl("48h")),
        ({"ttl": 5_000_000_000}, Check.ttl(5)),
        ({"TCP": ":5432", "TTL": "0s", "Timeout": "0s"}, Check.tcp("localhost:5432", **USUAL)),
        ({**TCP, "Interval": "1ms", "Timeout": "1h"}, Check.tcp("db:1", 1, 300, fall=1)),
        (
            {**TCP, "FailuresBeforeCritical": 3, "success_before_passing": 2},
            Check.tcp("db:1", 10, 10, rise=2, fall=3),
        ),
        (
            {**HTTP, "tls_skip_verify": True, "Method": "post", "Body": "{}", "Token": "t"},
            Check.http("http://db/", tls_skip_verify=True, method="POST", body="{}", **USUAL),
        ),
        (
            {**HTTP, "Header": {"X-Key": ["k", "l"], "Connection": ["close"], "No": None}},
            Check.http("http://db/", header={"X-Key": ["k", "l"]}, **USUAL),
        ),
        (
            {"HTTP": "http://user:word@db/"},
            Check.http("http://db/", header={"Authorization": "Basic dXNlcjp3b3Jk"}, **USUAL),
        ),
        (
            {"GRPC": "db:1/shop.Cart", "grpc_use_tls": True, "TLSServerName": "shop"},
            Check.grpc("db:1/shop.Cart", tls=True, tls_server_name="shop", **USUAL),
        ),
        ({"GRPC": "db:1", "TLSSkipVerify": True}, Check.grpc("db:1", **USUAL)),
        ({**TTL, "DeregisterCriticalServiceAfter": "5s"}, Check.ttl(30, deregister_after=60)),
        ({**TTL, "DeregisterCriticalServiceAfter": "2h"}, Check.ttl(30, deregister_after="2h")),
        ({**TTL, "DeregisterCriticalServiceAfter": "0s"}, Check.ttl(30)),
        ({**TTL, "Notes": "a\nb\0"}, Check.ttl(30, notes="a\nb ")),
        ({**TTL, "Notes": "é" * 5_000}, Check.ttl(30, notes="é" * 2_048)),
    ],
)
def test_a_check(fields, expected):
    defaults = {"id": "service:web", "name": "Service 'web' check", "initial": "critical"}
    assert service(Check=fields).checks == (expected._replace(**defaults),)


@pytest.mark.parametrize(
    ("fields", "ids"),
    [
        ({"Check": {}, "Checks": None}, []),
        ({"ID": "w:1", "Checks": [TTL]}, ["service:w:1"]),
        ({"Check": TTL, "Checks": [TTL]}, ["service:web:1", "service:web:2"]),
        ({"check": [{**TTL, "id": "beat"}, TCP]}, ["beat", "service:web:2"]),
        ({"Checks": [{**TTL, "CheckID": "a"}, {**TCP, "CheckID": "a"}]}, ["a"]),
        ({"ID": "w" * 900, "Check": TTL}, [names.check_id("service:" + "w" * 900)]),
    ],
)
def test_the_ids_of_checks(fields, ids):
    assert [it.id for it in service(**fields).checks] == ids


def test_a_service():
    wan = {"wan": {"address": "192.0.2.1", "port": 80}}
    found = service(
        Name="Order API", Weights={"passing": 10}, tagged_addresses=wan, EnableTagOverride=True
    )

    assert (found.service, found.display_name) == (names.service_name("Order API"), "Order API")
    assert (found.id, found.service_id) == (names.instance_id("Order API"), "Order API")
    assert found.weights == {"passing": 10, "warning": 0}
    assert (found.tagged_addresses, found.tag_override) == ({"wan": ("192.0.2.1", 80)}, True)
    assert service(Weights={"Passing": 1, "Warning": 1}, Token="t") == service()


@pytest.mark.parametrize(
    "fields",
    [
        {"Check": {**TTL, "Status": "unknown"}},
        {"Check": TTL, "TaggedAddresses": ["wan"]},
        {"Check": TTL, "TaggedAddresses": {"wan": {"Address": "a b"}}},
    ],
)
def test_what_the_releases_ignored_gives_a_warning(fields):
    found = service(**fields)
    assert len(found.warnings) == 1
    assert found._replace(warnings=[]) == service(Check=TTL)


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"Name": "a\nb"}, "Name: must be"),
        ({"Port": "80"}, "Port: must be"),
        ({"Weights": {"Warning": 1}}, "Weights: must be a weight for passing"),
        ({"connect": {"sidecar_service": {}}}, "connect: is not supported"),
        ({"Check": {"Args": ["true"]}}, "Args: is not supported"),
        ({"Check": {"AliasService": "db"}}, "AliasService: is not supported"),
        ({"Check": {"H2PING": "db:1"}}, "H2PING: is not supported"),
        ({"Check": {"UDP": "db:1"}}, "UDP: is not supported"),
        ({"Check": {"TTL": -1}}, "TTL: must be a duration"),
        ({"Check": {**HTTP, "Header": "secret"}}, 'Header: must be an object such as {"X-Key'),
    ],
)
def test_refusals(fields, text):
    with pytest.raises(InvalidRequest) as refusal:
        service(**fields)
    assert refusal.value.message.startswith(text)
    assert "secret" not in refusal.value.message


def test_a_check_by_itself():
    fields = {"name": "Disk", "args": ["df", "/"], "deregister_critical_service_after": "5m"}
    expected = Check.exec(["df", "/"], 10, 30, fall=1, id="Disk", name="Disk", initial="critical")

    assert read_check(fields, allow_exec=True) == (expected, None, [])
    assert read_check({**fields, "id": "d", "service_id": "w:1"}, allow_exec=True) == (
        expected._replace(id="d", deregister_after_ms=300_000),
        "w:1",
        [],
    )
    with pytest.raises(InvalidRequest, match="Name: must be given"):
        read_check(TTL, allow_exec=True)


@pytest.mark.parametrize(
    "fields",
    [
        {"Check": {"TLSSkipVerify": False, "GRPCUseTLS": False, "Header": {}}},
        {"Checks": [{"TLSSkipVerify": False}, None]},
        {"Connect": {"Native": False, "SidecarService": None}},
        {"Proxy": {"Expose": {"Paths": []}, "MeshGateway": {"Mode": ""}, "Upstreams": [{}]}},
        {"Weights": {"Passing": 0, "Warning": 0}},
        {"Tags": [None]},
    ],
)
def test_an_object_of_empty_values_is_empty(fields):
    assert service(**fields) == service()


def test_null_in_meta_is_the_empty_text():
    assert service(Meta={"zone": None, "rack": ""}).meta == {"zone": "", "rack": ""}


@pytest.mark.parametrize(
    ("fields", "said"),
    [
        ({"Connect": {"SidecarService": {}}}, "Connect: is not supported"),
        ({"connect": [{"sidecar_service": [{}]}]}, "connect: is not supported"),
        ({"Proxy": {"Expose": {"Checks": True}}}, "Proxy: is not supported"),
        ({"Check": {"Interval": "10s", "TLSSkipVerify": False}}, "must have TTL"),
    ],
)
def test_an_object_with_a_value_or_a_sidecar_is_not_empty(fields, said):
    with pytest.raises(InvalidRequest, match=said):
        service(**fields)


def test_a_deeply_nested_value_is_judged_without_recursion():
    nested = {}
    for _ in range(5_000):
        nested = {"a": nested}

    assert service(Proxy=nested) == service()


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('service { name = "web" weights { passing = 5 } }', {"passing": 5, "warning": 1}),
        ('service { name = "web" Weights { Warning = 3 } }', {"passing": 1, "warning": 3}),
        ('{"service": {"name": "web", "weights": {"warning": 0}}}', {"passing": 1, "warning": 0}),
        ('{"service": {"name": "web", "weights": [{"passing": 1, "warning": null}]}}', None),
        ('service { name = "web" weights {} }', None),
        ('service { name = "web" weights { passing = 0 } }', None),
    ],
)
def test_in_a_file_a_missing_weight_is_1(text, expected):
    (found,), _ = files.read(text, is_hcl=True)

    assert found.definition.weights == expected

"""Bodies of requests as editors, shells and people write them."""

import codecs
import json

import pytest

from discoagent.doors.http.body import BODY_BYTES_MAX

OWN, CONSUL = "/v1/instances/typed/typed", "/v1/agent/service/register"
ROUTES = [
    ("PUT", OWN),
    ("PUT", CONSUL),
    ("PUT", "/v1/agent/check/update/x"),
    ("POST", "/v3/discovery:endpoints"),
]
CLEAN = {
    OWN: {"ttl": "90s", "port": 80, "checks": ["http:/up,interval=60s,rise=2"]},
    CONSUL: {"Name": "typed", "Port": 80, "Check": {"TTL": "90s", "Status": "passing"}},
}
TYPED = {
    OWN: {"TTL": " 1m 30S", " Port": 80, "Checks": ["http:/up, Interval = 1m,RISE= 2"]},
    CONSUL: {
        "name ": "typed",
        "PORT": 80,
        "weights": {"passing": 1, "warning": 1},
        "check": {"ttl": "1m 30s", "status": " Passing"},
    },
}


def message(answer):
    """Return the error of one of our routes or of Consul's."""
    plain = answer.headers["Content-Type"].startswith("text/plain")
    return answer.body.decode() if plain else answer.json["error"]["message"]


def registered(host, path, body):
    """Return what a body registers, and deregister it."""
    answer = host.door.ask(path, "PUT", body)
    assert answer.status == 200, answer.body
    it = host.door.ask(OWN, "DELETE").json
    checks = [(each.get("target"), each["interval_ms"]) for each in it["checks"]]
    return it["port"], it["lifetime"], it["state"], checks


@pytest.mark.parametrize("path", CLEAN)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_another_spelling_gives_the_same_instance(host, path, encoding):
    """A byte order mark, CRLF, letter case and spaces do not matter."""
    text = json.dumps(TYPED[path], indent=1).replace("\n", "\r\n")
    assert registered(host, path, text.encode(encoding)) == registered(host, path, CLEAN[path])


def test_envoys_fields_in_camel_case(host):
    """Protobuf's JSON has both spellings."""
    answer = host.door.ask("/v3/discovery:endpoints", "POST", {"resourceNames": ["web"]})
    assert [it["cluster_name"] for it in answer.json["resources"]] == ["web"]


@pytest.mark.parametrize(("method", "path"), ROUTES)
def test_invalid_json(host, method, path):
    """The message has the parser's error."""
    for body, parts in {
        b'{"ttl": "9s",}': ("line 1 column 1",),
        codecs.BOM_UTF8 + b'{"a": True}': ("Expecting value: line 1 column 7",),
        b'{\n"\xc3\xa4\xe4": 1}': ("0xe4",),
        b"[" * 200_000: ("invalid JSON",),
        b'{"a":' + b"1" * 5_000 + b"}": ("digits",),
        b"": ("line 1 column 1",),
    }.items():
        answer = host.door.ask(path, method, body)
        assert answer.status == 400
        assert all(part in message(answer) for part in parts), answer.body


@pytest.mark.parametrize(
    ("path", "body", "cause"),
    [
        (OWN, '{"port": 1,\n "TTL": "10"}', "ttl: must be a duration"),
        (OWN, '{"port": 1,\n "ttl": "1ms"}', "a ttl must be from"),
        (OWN, '{"ttl": "9s", "meta": {"port": "a"},\n "port": "80"}', "port: must be"),
        (OWN, '{"ttl": "9s",\n "checks": ["TCP"]}', "check: must be"),
        (OWN, json.dumps({"ttl": "9s", "checks": ["?"] * 65}).replace(",", ",\n", 1), "at most 64"),
        (OWN, '{"ttl": "9s",\n "prot": 80}', "'prot': unknown field"),
        (CONSUL, '{\n "Name": "a\\nb"}', "Name: must be"),
    ],
)
def test_an_invalid_field(host, path, body, cause):
    """The message names it, also if the agent refuses it."""
    assert cause in message(host.door.ask(path, "PUT", body))


@pytest.mark.parametrize(
    ("path", "form"),
    [
        *[(OWN, f'{{"ttl": "9s", "{it}": %s}}') for it in ("port", "meta", "tags", "checks")],
        *[(CONSUL, f'{{"Name": "a", "{it}": %s}}') for it in ("Port", "Meta", "Tags", "Checks")],
    ],
)
def test_a_field_that_is_nested_almost_as_deep_as_the_stack(host, path, form):
    for depth in (600, *range(950, 1_000, 3)):
        assert host.door.ask(path, "PUT", form % ("[" * depth + "]" * depth)).status == 400, depth


def test_an_unknown_first_status_sets_none(host):
    """Releases accept such a registration."""
    bare = {"Name": "typed", "Check": {"TTL": "90s"}}
    unknown = {"Name": "typed", "Check": {"TTL": "90s", "Status": "unknown"}}
    assert registered(host, CONSUL, unknown) == registered(host, CONSUL, bare)


def test_two_spellings_of_a_field(host):
    """Neither is dropped silently."""
    found = message(host.door.ask(OWN, "PUT", '{"ttl": "9s",\n"TTL": "1h"}'))
    assert found == "'TTL': is given twice"


@pytest.mark.parametrize(("method", "path"), ROUTES)
def test_a_body_of_20_mb(host, method, path):
    """The JSON error has the limit."""
    answer = host.door.ask(path, method, b" " * 20_000_000)
    assert answer.status == 413
    assert f"at most {BODY_BYTES_MAX} bytes" in answer.json["error"]["message"]

"""A lone surrogate, which JSON can spell but UTF-8 cannot, in each text of a file or a request."""

import json

import pytest

from discoagent.agent.health.checker import Checker
from tests.agent.harness import scratch_directory
from tests.doors.door import Host

pytestmark = pytest.mark.thorough

BAD = "\udce9"
COMMON = {"name": "a name", "notes": "a note"}
PROBES = [
    {
        "id": "http",
        "http": "https://ann:pw@127.0.0.1:1/health?deep=1",
        "header": {"X-Key": ["k"]},
        "method": "POST",
        "body": "ping",
        "tls_server_name": "shop.example",
        "interval": "5s",
        **COMMON,
    },
    {"id": "tcp", "tcp": "127.0.0.1:1", "interval": "5s"},
    {"id": "grpc", "grpc": "127.0.0.1:1/shop", "interval": "5s"},
    {"id": "ttl", "ttl": "1h"},
]
SERVICE = {"name": "web", "id": "one", "address": "::1", "tags": ["v1"], "meta": {"zone": "a"}}
EXEC = {"id": "exec", "args": ["true", "word"], "interval": "1h", "status": "passing"}
TAGGED = {"tagged_addresses": {"wan": {"address": "::1", "port": 1}}}
CONSUL = {
    "service": SERVICE | TAGGED | {"checks": [*PROBES, EXEC]},
    "check": {"id": "node", "args": ["true", "word"], "interval": "1h", **COMMON},
}
OWN_CHECKS = [*PROBES, {"http": "/", "match": "ok"}, {"exec": "true word"}, {"exec": ["true"]}]
OWN = SERVICE | {"port": 1, "display_name": "Web", "check": OWN_CHECKS}


def spoiled(value):
    """Yield a document once for each of its texts and keys, with the surrogate in that one."""
    if isinstance(value, str):
        yield value + BAD
    elif isinstance(value, list):
        for at, it in enumerate(value):
            yield from ([*value[:at], new, *value[at + 1 :]] for new in spoiled(it))
    elif isinstance(value, dict):
        for key, it in value.items():
            yield from (value | {key: new} for new in spoiled(it))
            yield {name + BAD * (name == key): each for name, each in value.items()}


def assigned(table):
    """Return the keys of a table as TOML and HCL have them."""
    return [f"{json.dumps(key)} = {inline(it)}" for key, it in table.items()]


def inline(value):
    if isinstance(value, dict):
        return f"{{ {', '.join(assigned(value))} }}"
    return f"[{', '.join(map(inline, value))}]" if isinstance(value, list) else json.dumps(value)


FORMATS = {
    "json": (CONSUL, json.dumps),
    "hcl": (CONSUL, lambda it: "\n".join(assigned(it))),
    "toml": (OWN, lambda it: "\n".join(["[[service]]", *assigned(it)])),
}


@pytest.fixture
def agent(monkeypatch, hosts):
    # After a command, an agent ends all other children of its process, which is the test's here.
    monkeypatch.setattr(Checker, "_ask", lambda *_: lambda: None)
    agent = hosts.add("a")
    agent.start()
    return agent


@pytest.mark.parametrize("suffix", FORMATS)
def test_a_file_never_ends_the_agent(agent, suffix):
    document, written = FORMATS[suffix]
    file = agent.services_dir / f"web.{suffix}"
    file.write_text(written(document))
    assert agent.ask("reload")["problems"] == []

    for each in spoiled(document):
        file.write_text(written(each))
        answer = agent.ask("reload")
        assert answer["problems"] or suffix == "json"  # Consul's lenient fields may be ignored
        agent.ask("examine")


@pytest.mark.parametrize(
    "probe",
    [
        {"http": f"http://127.0.0.1:1/{BAD}"},
        {"http": f"http://ann:s3cret{BAD}@127.0.0.1:1/"},
        {"args": ["true", f"s3cret{BAD}"]},
    ],
    ids=["path", "password", "argument"],
)
def test_such_a_check_is_refused_at_a_reload_and_at_each_start(agent, probe):
    service = {"name": "web", "check": probe | {"interval": "5s"}}
    (agent.services_dir / "web.json").write_text(json.dumps({"service": service}))

    for _ in range(2):
        (problem,) = agent.ask("reload")["problems"]
        assert problem["field"] == "Check"
        assert problem["message"].endswith(f"must be UTF-8, but has the character {BAD!r}")
        agent.stop()
        agent.start()


def test_a_request_never_causes_an_internal_error():
    checks = [{key.replace("_", ""): it for key, it in probe.items()} for probe in PROBES]
    bodies = {
        "agent/service/register": SERVICE | {"checks": checks},
        "agent/check/register": {"id": "node", "ttl": "1h", **COMMON},
        "instances/a/b": {"ttl": "1h", "tags": ["v1"], "meta": {"zone": "a"}, "checks": PROBES},
    }
    with scratch_directory() as directory, Host(directory) as host:
        for path, body in bodies.items():
            answers = [host.door.ask(f"/v1/{path}", "PUT", it) for it in (body, *spoiled(body))]

            assert answers[0].status == 200
            assert {it.status for it in answers} == {200, 400}

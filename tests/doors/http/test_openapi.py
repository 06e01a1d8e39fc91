"""The shipped OpenAPI document, against the real door, a validator and a code generator."""

import http.client
import json
import re
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
from jsonschema import Draft202012Validator

from discoagent.doors.http import api, broadcasts
from tests.agent.harness import scratch_directory
from tests.doors.door import Host
from tests.doors.other_users import HANDSHAKE
from tests.manual.documents import MANUAL
from tests.waiting import DEADLINE

pytestmark = pytest.mark.thorough

FILE = MANUAL / "openapi.json"
DOCUMENT = json.loads(FILE.read_text(encoding="utf-8"))
SCHEMAS = DOCUMENT["components"]["schemas"]
OPERATIONS = {
    (method.upper(), path): operation
    for path, methods in DOCUMENT["paths"].items()
    for method, operation in methods.items()
}
WEB = "/v1/instances/web/one"
REGISTRATION = {
    "ttl": "1h",
    "port": 80,
    "address": "127.0.0.1",
    "tags": ["v2"],
    "meta": {"zone": "a"},
    "checks": ["ttl:1h,id=a", {"ttl": "1h", "id": "b"}],
    "keep_checks": True,
    "display_name": "Web",
    "weights": {"passing": 3, "warning": 1},
    "tag_override": True,
    "tagged_addresses": {"wan": ["192.0.2.1", 80]},
}
QUERIES = (
    *("instances?service=web&tag=v2&all=true", "instances/web/one", "resolve/web?key=a"),
    *("services", "members", "datacenters", "status", "history", "history?service=web", "why/a"),
    *("why/web/one", "presence", "presence?topic=room", "sd/prometheus", "watch", "listen?topic=t"),
    *("presence?topic=room&key=alice", "traffic"),
)
REQUESTS = [
    (200, "PUT", WEB, REGISTRATION),
    (200, "PUT", f"{WEB}/renew"),
    (200, "PUT", f"{WEB}/checks/b", {"check": "ttl:2h"}),
    (200, "DELETE", f"{WEB}/checks/b"),
    (200, "PUT", f"{WEB}/checks/a/pass?note=fine"),
    *((200, "GET", f"/v1/{it}") for it in QUERIES),
    *((200, "GET", it) for it in ("/metrics", "/metrics/cluster?expect=db", "/ui")),
    *((302, "GET", it) for it in ("/", "/ui/")),
    (101, "GET", "/v1/socket/websocket", None, HANDSHAKE),
    (204, "POST", "/v1/broadcast", {"topic": "t", "event": "e", "payload": {"n": 1}}),
    (200, "POST", "/v3/discovery:endpoints", {"resource_names": ["web"]}),
    (304, "POST", "/v3/discovery:endpoints", {"version_info": "0"}),
    (200, "DELETE", WEB),
    (200, "GET", "/v1/why/web/one"),
    (400, "PUT", WEB, {}),
    (400, "GET", "/v1/listen"),
    (403, "GET", "/v1/members", None, {"Host": "elsewhere.example"}),
    (403, "DELETE", f"{WEB}@b"),
    *((404, "GET", it) for it in (WEB, "/v1/resolve/web", "/v1/why/b", "/v1/history?id=none")),
    (413, "PUT", WEB, {"ttl": "1" * 300_000}),
]
CLIENT = """
import sys
from generated import Client
from generated.api.default import deregister, history, register, resolve
from generated.models import Registration

with Client(sys.argv[1], httpx_args={"trust_env": False}) as client:
    print(register.sync("web", "one", client=client, body=Registration(ttl="1h", port=81)).state)
    print(resolve.sync("web", client=client)[0].port)
    print(deregister.sync("web", "one", client=client).id)
    print(resolve.sync("web", client=client).error.code)
    print(history.sync(client=client, service="web")[-1].cause)
"""


@pytest.fixture
def host():
    with scratch_directory() as directory, Host(directory) as running:
        yield running


def validate(value, schema):
    Draft202012Validator({**schema, "components": DOCUMENT["components"]}).validate(value)


def conforms(host, status, method, target, *more):
    """Check a request and its answer against the document; return the key of its operation."""
    body, headers, *_ = *more, None, None
    (key,) = (
        it
        for it in OPERATIONS
        if it[0] == method and re.fullmatch(re.sub(r"{\w+}", "[^/]+", it[1]), target.split("?")[0])
    )
    if body and status < 400:
        validate(body, OPERATIONS[key]["requestBody"]["content"]["application/json"]["schema"])
    described = OPERATIONS[key]["responses"][str(status)]
    if "$ref" in described:
        described = DOCUMENT["components"]["responses"][described["$ref"].rpartition("/")[2]]
    with closing(http.client.HTTPConnection("127.0.0.1", host.door.port, timeout=DEADLINE)) as link:
        link.request(method, target, None if body is None else json.dumps(body), headers or {})
        with link.getresponse() as answer:
            assert answer.status == status, (target, answer.read())
            check_body(host, answer, described)
    return key


def check_body(host, answer, described):
    if "content" not in described:
        assert answer.read() == b""
        return
    media_type = answer.headers.get_content_type()
    schema = described["content"][media_type]["schema"]
    if media_type == "application/json":
        value = json.load(answer)
        assert value, "an empty answer fits any schema"
        validate(value, schema)
    elif media_type == "text/event-stream":
        host.disco.broadcast("t", "e")
        data = next(it for it in answer if it.startswith(b"data: ")).removeprefix(b"data: ")
        validate(json.loads(data), SCHEMAS[re.search(r"schema (\w+)", described["description"])[1]])


@pytest.mark.quick
def test_the_answers_of_the_door_conform(host):
    with host.disco.track("room", "alice", {"away": False}):
        assert {conforms(host, *it) for it in REQUESTS} == set(OPERATIONS)
    host.stop_agent()
    conforms(host, 503, "GET", "/metrics/cluster")


def test_the_parameters_and_fields_are_those_of_the_door(host):
    for (method, path), operation in OPERATIONS.items():
        answer = host.door.ask(re.sub(r"{\w+}", "x", path) + "?unknown=1", method)
        taken = re.search(rb"it takes ([a-z, ]+)", answer.body) if answer.status == 400 else None
        described = {it["name"] for it in operation["parameters"] if it["in"] == "query"}
        named = set(taken[1].decode().split(", ")) if taken else set()
        assert described - {"dc"} == named - {"dc", "none"}, path
    assert {*SCHEMAS["Registration"]["properties"]} == {*api.FIELDS} == {*REGISTRATION}
    assert {*SCHEMAS["Broadcast"]["properties"]} == {*broadcasts.MESSAGE_FIELDS}


def test_a_meta_declares_its_further_fields():
    """A validator allows them by default, but a generator of types leaves them out."""
    assert SCHEMAS["Meta"]["additionalProperties"] is True


@pytest.mark.doors
def test_a_validator_accepts_the_document():
    validators = pytest.importorskip("openapi_spec_validator")

    assert list(validators.OpenAPIV31SpecValidator(DOCUMENT).iter_errors()) == []


@pytest.mark.doors
def test_a_generated_client_registers_resolves_and_deregisters(host, tmp_path):
    python = Path(sys.prefix, "generator/bin/python")
    if not python.exists():
        pytest.skip("needs openapi-python-client: run .ci/generator")
    (tmp_path / "config.json").write_text('{"post_hooks": []}')
    generate = [python, "-m", "openapi_python_client", "generate", "--fail-on-warning"]
    generate += [f"--path={FILE}", "--meta=none", "--output-path=generated", "--config=config.json"]
    subprocess.run(generate, cwd=tmp_path, check=True)

    use = [python, "-c", CLIENT, f"http://127.0.0.1:{host.door.port}"]
    printed = subprocess.check_output(use, cwd=tmp_path, text=True)
    assert printed.split() == ["passing", "81", "one", "1", "deregistered"]

"""The read token: it reads all but the output of checks, and changes nothing."""

import http.client
import json
import re
from contextlib import closing

import aiohttp
import pytest

from discoagent.doors.http.access import OPEN
from tests.doors.presence.presence_socket import connected
from tests.doors.tls_door import READ_TOKEN, TOKEN, TlsDoor, trusting
from tests.waiting import DEADLINE

pytestmark = pytest.mark.thorough

METHODS = ("GET", "HEAD", "POST", "PUT", "DELETE", "PATCH")
SOCKET, LISTEN, ENVOY = "/v1/socket/websocket", "/v1/listen", "/v3/discovery:endpoints"
OUTPUT = "what the check said"
NAMES = {"service": "kept", "name": "kept", "id": "one", "word": "fail", "node": "a"}
BODY = json.dumps({"ttl": "1h"})


@pytest.fixture(scope="module")
def door(host, tmp_path_factory):
    """Return a door with both tokens, and an instance whose check has an output."""
    settings, module = {"token_file": "token"}, "tests.doors.http.telling_routes"
    directory = tmp_path_factory.mktemp("tls")
    with TlsDoor(host.agent.socket, directory, settings, module=module) as door:
        body = {"ttl": "1h", "port": 80, "checks": [{"ttl": "1h", "id": "one"}]}
        assert door.ask_tls("/v1/instances/kept/one", "PUT", body, TOKEN).status == 200
        host.disco.ttl("kept/one", "pass", OUTPUT)
        yield door


def paths(door):
    """Return the path of each route, with the names of the instance that exists."""
    routes = {line.split()[2] for line in door.lines if line.startswith("route ")}
    assert {SOCKET, LISTEN, ENVOY, "/metrics", "/v1/agent/service/register"} <= routes
    return sorted(re.sub(r"{(\w+)}", lambda it: NAMES.get(it[1], "one"), it) for it in routes)


def answers(door, *, tls=True, query="", **headers):
    """Send every method to every route; return the status and the body of each answer."""
    if tls:
        client = http.client.HTTPSConnection(
            "localhost", door.tls_port, timeout=DEADLINE, context=trusting()
        )
    else:
        client = http.client.HTTPConnection("localhost", door.port, timeout=DEADLINE)
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    found = {}
    with closing(client):
        for path in paths(door):
            for method in METHODS:
                client.request(method, path + query, None if method == "HEAD" else BODY, named)
                with client.getresponse() as response:
                    if is_endless := response.chunked:
                        body = b"".join(iter(response.readline, b"event: synced\n"))
                    else:
                        body = response.read()
                found[method, path] = response.status, body.decode()
                if is_endless:
                    client.close()
    return found


def state(disco):
    instances = [(it.name, it.state, it.meta, it.maint) for it in disco.list(all=True)]
    return instances, [(it.maint, it.checks) for it in disco.members()], disco.presence()


def is_read(method, path):
    is_get = method in ("GET", "HEAD") and path not in (SOCKET, LISTEN)
    return is_get or (method, path) == ("POST", ENVOY)


@pytest.mark.quick
@pytest.mark.parametrize(
    "options",
    [
        {"Authorization": f"Bearer {READ_TOKEN}"},
        {"X_Consul_Token": READ_TOKEN, "tls": False},
        {"query": f"?token={READ_TOKEN}"},
    ],
    ids=["bearer", "plain listener", "query"],
)
def test_it_changes_nothing_by_any_route(host, door, options):
    before = state(host.disco)

    found = answers(door, **options)

    assert state(host.disco) == before
    permitted = {it for it, (status, _) in found.items() if status != 403}
    reads = {it for it in found if is_read(*it) or it[1] in OPEN}
    if "query" in options:  # only Consul's routes take it
        assert ("GET", "/v1/agent/checks") in permitted < reads
    else:
        assert permitted == reads
    assert "permits only reading" in found["PUT", "/v1/agent/check/fail/one"][1]
    assert found["GET", "/v1/agent/check/fail/one"][0] == 405  # as in Consul since 1.0
    assert [it for it, (_, body) in found.items() if OUTPUT in body] == []


def test_the_other_token_reads_the_output_of_checks(door):
    for path in ("/v1/instances/kept/one", "/v1/agent/checks"):
        assert OUTPUT in door.ask_tls(path, token=TOKEN).body.decode()


def test_without_a_token_only_the_open_routes_answer(door):
    found = answers(door, Authorization=f"Bearer {READ_TOKEN[:-1]}")

    assert {path for (_, path), (status, _) in found.items() if status != 403} == OPEN


def test_the_rights_end_with_the_request(door):
    """A proxy sends the requests of several clients over one connection."""
    client = http.client.HTTPConnection("localhost", door.port, timeout=DEADLINE)
    with closing(client):
        for token, status in [(READ_TOKEN, 403), (TOKEN, 200), (READ_TOKEN, 403), ("", 403)]:
            client.request("PUT", "/v1/instances/kept/one/renew", None, {"X-Consul-Token": token})
            with client.getresponse() as response:
                response.read()
                assert response.status == status


async def test_it_opens_no_presence_socket(door):
    offered = {"protocols": ["phoenix", "base64url.bearer.phx.b25seS10by1yZWFk"]}
    for options in ({"headers": {"X-Consul-Token": READ_TOKEN}}, offered):
        with pytest.raises(aiohttp.WSServerHandshakeError, match="403"):
            async with connected(door, **options):
                pass


def test_the_log_has_neither_token(host, tmp_path):
    with TlsDoor(host.agent.socket, tmp_path, {"token_file": "token"}) as door:
        door.ask_tls(f"/v1/instances/{TOKEN}/{READ_TOKEN}", "DELETE")

        door.line(r"refused DELETE /v1/instances/[.]{3}/[.]{3} with 403: the read token permits")

"""No form of a request changes its rights."""

import gzip
import re
import socket
import zlib
from http.client import HTTPResponse
from pathlib import Path
from urllib.parse import quote

import pytest
from aiohttp.test_utils import make_mocked_request

from discoagent.doors.http.access import Access
from discoagent.doors.http.secret_files import Tokens
from discoagent.errors import Refused
from tests.doors.test_load import request
from tests.doors.tls_door import READ_TOKEN, TlsDoor
from tests.waiting import DEADLINE

pytestmark = pytest.mark.thorough

UPGRADE = {
    "Connection": "Upgrade",
    "Upgrade": "websocket",
    "Sec_WebSocket_Version": "13",
    "Sec_WebSocket_Key": "a" * 22 + "==",
}
FORWARDED = {
    "Forwarded": "for=127.0.0.1;proto=http;host=localhost",
    "X_Forwarded_For": "127.0.0.1",
    "X_Forwarded_Proto": "http",
    "X_HTTP_Method_Override": "GET",
    "X_Original_URL": "/ui",
}
READS = [("GET", "/v1/services", "", {}), ("POST", "/v3/discovery:endpoints", "{}", {})]
OTHERS = [
    ("PUT", "/v1/instances/db/x", '{"ttl": "1h"}', {}),
    ("POST", "/v1/broadcast", '{"topic": "a", "event": "b"}', {}),
    ("GET", "/v1/listen?topic=a", "", {}),
    ("GET", "/v1/socket/websocket", "", UPGRADE),
]
ORIGINS = ["http://localhost", "https://localhost", "ws://localhost", "HTTP://127.0.0.1:8500"]


@pytest.fixture(scope="module")
def door(host, tmp_path_factory):
    """Return a door that has only the read token, so that its plain listener needs none."""
    with TlsDoor(host.agent.socket, tmp_path_factory.mktemp("tls")) as door:
        yield door


def status(client, raw):
    client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # or each request waits 40 ms
    client.sendall(raw)
    with client, HTTPResponse(client) as response:
        response.begin()
        return response.status


def disguised(path):
    """Return targets that a parser, a router or a rule might take for this path, or an open one."""
    return [
        f"/{path}",
        f"//localhost{path}",
        f"/ui/..{path}",
        f"/ui/%2e%2e{path}",
        f"/v1/status/leader/../../..{path}",
        f"/ui%23{path}",
        f"{path}/../../../../ui",
        path.replace("/v", "/%76", 1),
        "/" + quote(path[1:], safe="?="),
    ]


@pytest.mark.parametrize(
    ("token", "requests"), [("", READS + OTHERS), (READ_TOKEN, OTHERS)], ids=["none", "read token"]
)
def test_no_form_of_a_request_gains_rights(host, door, token, requests):
    def ask(line, body="", **headers):
        raw = request(line, body, "localhost", X_Consul_Token=token, **headers)
        return status(door.connect(), raw)

    for method, path, body, headers in requests:
        for origin in ("", *ORIGINS):
            assert ask(f"{method} {origin}{path}", body, **headers) == 403, (origin, path)
        assert ask(f"{method} {path}", body, **headers, **FORWARDED) == 403, path
        for target in disguised(path):
            for line in (f"{method} {target}", f"{method} http://localhost{target}"):
                assert ask(line, body, **headers) in {400, 403, 404}, line
        assert ask(f"{method.lower()} http://localhost{path}", body, **headers) in {400, 403}
    for line in ("OPTIONS *", "GET *", "CONNECT localhost:80", "CONNECT /v1/services"):
        assert ask(line) in {400, 403, 404}, line
    assert host.disco.list(all=True) == []


@pytest.mark.quick
def test_a_request_without_a_host_needs_the_token(door):
    assert status(door.connect(), b"GET http://localhost/v1/services HTTP/1.0\r\n\r\n") == 403


def test_an_open_route_does_not_open_the_connection(door):
    with door.connect() as client:
        client.sendall(
            request("GET http://localhost/v1/status/leader", host="localhost")
            + request("GET http://localhost/v1/services", host="localhost", Connection="close")
        )
        answers = b"".join(iter(client.recv, b""))

    assert re.findall(rb"HTTP/1.1 (\d+)", answers) == [b"200", b"403"]


def test_the_plain_listener_ignores_the_scheme_and_the_host_of_a_target(door):
    def ask(origin, **headers):
        client = socket.create_connection(("127.0.0.1", door.port), DEADLINE)
        return status(client, request(f"GET {origin}/v1/services", **headers))

    for origin in ("", *ORIGINS):
        assert ask(origin, host="localhost") == 200
        assert ask(origin, host="other.example", **FORWARDED) == 403
        assert ask(origin, host="localhost", Origin="http://other.example") == 403


@pytest.mark.parametrize(("token", "expected"), [("", 403), (READ_TOKEN, 413)])
def test_a_compressed_body_costs_little_memory(door, token, expected):
    """By itself aiohttp unpacks what arrives, before the door has seen the token."""

    def peak_kib():
        return int(
            re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{door.process.pid}/status").read_text())[1]
        )

    body, before = gzip.compress(bytes(40 * 2**20)), peak_kib()
    answer = door.ask_tls("/v3/discovery:endpoints", "POST", body, token, Content_Encoding="gzip")

    assert answer.status == expected
    assert peak_kib() - before < 10 * 1024


@pytest.mark.parametrize(
    ("coding", "wbits"), [("gzip", 31), ("GZIP", 31), ("deflate", 15), ("deflate", -15)]
)
def test_a_compressed_body_is_read(door, coding, wbits):
    body = zlib.compress(b'{"resource_names": ["web"]}', wbits=wbits)
    path = "/v3/discovery:endpoints"

    assert b'"web"' in door.ask(path, "POST", body, Content_Encoding=coding).body
    assert door.ask(path, "POST", body[:9], Content_Encoding=coding).status == 400


def test_a_request_whose_connection_is_lost_needs_a_token():
    lost = make_mocked_request("GET", "/v1/services")
    lost.protocol.transport = None

    with pytest.raises(Refused, match="needs a token"):
        Access(Tokens(None, READ_TOKEN), (), lambda: ("a", "dc1")).check(lost)

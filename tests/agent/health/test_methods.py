"""The method and the body of an `http` check."""

import asyncio
import json
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit

import pytest

from discoagent.agent.health.http_request import Request
from discoagent.api import check_notation, check_rules
from discoagent.client import Disco
from discoagent.errors import InvalidRequest
from discoagent.model.check import Check
from tests.agent.health.servers import serving, stays_open
from tests.agent.health.test_headers import Site, command, running
from tests.agent.health.test_http_check import asked
from tests.doors.door import HttpDoor
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

BODY = '{"s3cret":"größe/1",\r\n"b":2}'
SERVICE_FILE = """
[[service]]
name = "file"
[[service.check]]
http = "{url}/file"
interval = "100ms"
method = "post"
body = {body}
header = {{ X-Key = ["a", "b"] }}
"""


def test_they_reach_the_server_by_each_way_and_after_a_restart_but_no_entry():
    heard = {}

    class Echo(BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["Content-Length"]))
            heard[self.path[1:]] = body.decode(), self.headers.get_all("X-Key")
            self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n" + body)

    with Site() as site, running(ThreadingHTTPServer(("127.0.0.1", 0), Echo)) as port:
        url = f"http://127.0.0.1:{port}"
        text = SERVICE_FILE.format(url=url, body=json.dumps(BODY))
        (site.directory / "services.d" / "file.toml").write_text(text)
        agent = site.start()
        disco = site.enter_context(Disco(agent.socket, timeout=DEADLINE))
        door = site.enter_context(HttpDoor(agent.socket))
        options = {"method": "POST", "body": BODY, "header": {"X-Key": ["a", "b"]}}
        options["interval"] = "100ms"
        disco.register("library", check=Check.http(f"{url}/library", **options))
        table = {"http": f"{url}/http", **options}
        door.ask("/v1/instances/http/x", "PUT", {"ttl": "1h", "checks": [table]})
        text = f"{url}/cli,header=X-Key:a,body={BODY},header=X-Key:b,method=POST,interval=100ms"
        command(agent, "register", "cli", "--static", "--check", text)
        expected = dict.fromkeys(("file", "library", "http", "cli"), (BODY, ["a", "b"]))
        wait_until(lambda: heard == expected)

        agent.stop()
        heard.clear()
        agent = site.start()
        wait_until(lambda: heard == expected)
        assert wait_until(lambda: disco.get("cli").checks[0]["output"]) == "200 OK\n(hidden)"
        assert "POST" not in repr([it.checks for it in disco.list(all=True)])
        assert "s3cret" not in repr([it.checks for it in disco.list(all=True)])
        disco.close()
        agent.stop()


def test_the_response_to_head_has_no_body():
    async def story():
        head = "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n"
        async with serving(stays_open(head, "not a body")) as port:
            return await asked(f"http://127.0.0.1:{port}/", method="HEAD")

    assert asyncio.run(story())[:2] == ("passing", "200 OK")


@pytest.mark.parametrize(
    ("method", "status", "location", "sent"),
    [
        ("PUT", 307, "/b", ("PUT", "x")),
        ("PUT", 308, "https://h/b", ("PUT", "x")),
        ("POST", 302, "/b", ("GET", "")),
        ("HEAD", 301, "/b", ("HEAD", "")),
        ("PUT", 307, "http://h:81/b", ("GET", "")),
        ("PUT", 308, "http://other/b", ("GET", "")),
    ],
)
def test_redirects(method, status, location, sent):
    after = Request(urlsplit("http://h/a"), (), method, "x").redirected(status, location)

    assert (after.method, after.body) == sent


@pytest.mark.parametrize(
    "options",
    [
        {"method": "CONNECT"},
        {"method": "GET / HTTP/1.1\r\n\r\nDELETE"},
        {"method": ""},
        {"body": {"s3cret": 1}},
        {"body": "s3cret\ud800"},
        {"body": "s3cret" * 2_000},
    ],
)
def test_refusals(options):
    with pytest.raises(InvalidRequest, match=r"method must|body must|bodies have") as caught:
        check_rules.read([Check.http("/h", **options).packed()], "checks")

    assert "s3cret" not in caught.value.message


@pytest.mark.parametrize("url", ["http:/h?a=1,body=x&b=2", "http:/h,method=a/b", "http:/h,tls"])
def test_a_url_of_a_release_keeps_its_meaning(url):
    assert check_notation.parse(url) == Check("http", url)


@pytest.mark.parametrize("parser", [{}, {"AIOHTTP_NO_EXTENSIONS": "1"}], ids=["c", "python"])
def test_a_check_gains_no_right_at_a_door(parser):
    """The door trusts the agent's user, as which each check connects."""
    path, header = "/v1/instances/victim/one", {"User-Agent": "curl"}
    second = f"DELETE {path} HTTP/1.1\r\nHost: localhost\r\n\r\n"

    class Redirect(BaseHTTPRequestHandler):
        def do_DELETE(self):
            self.wfile.write(f"HTTP/1.1 307 Go\r\nLocation: {at}{path}\r\n\r\n".encode())

    with Site() as site, running(ThreadingHTTPServer(("127.0.0.1", 0), Redirect)) as port:
        agent = site.start()
        disco = site.enter_context(Disco(agent.socket, timeout=DEADLINE))
        door = site.enter_context(HttpDoor(agent.socket, variables=parser))
        at = f"http://127.0.0.1:{door.port}"
        assert door.ask(path, "PUT", {"ttl": "1h", "checks": ["ttl:1h"]}).status == 200
        disco.ttl("victim/one", "pass", "a secret")

        def output(url, header=header, **options):
            check = Check.http(url, "1h", DEADLINE, header=header, **options)
            with disco.register("spy", check=check):
                return wait_until(lambda: disco.get("spy").checks[0]["output"])

        assert output(at + path, method="DELETE").startswith("403")
        for route in ("service/register", "service/deregister/one", "check/fail/service:one"):
            said = output(f"{at}/v1/agent/{route}", method="PUT", body='{"Name":"made"}')
            assert said.startswith("403")
        for url in (at + path, f"{at}/v1/agent/checks", f"http://127.0.0.1:{port}/"):
            said = output(url, method="GET" if url.startswith(at) else "DELETE")
            assert said.startswith("200")
            assert "a secret" not in said
        for method in ("GET", "HEAD", "OPTIONS", "TRACE"):
            output(at + path, method=method, body=second)
        output(at + path, {"Expect": "100-continue"}, method="PUT", body=second)
        for name in ("Upgrade", "Connection", "Content-Length", "Transfer-Encoding"):
            with pytest.raises(InvalidRequest, match="cannot be set"):
                output(f"{at}/socket/websocket", {name: "websocket"})

        assert {it.service for it in disco.list(all=True)} == {"file", "victim"}
        assert door.ask(path).json["checks"][0]["output"] == "a secret"
        disco.close()

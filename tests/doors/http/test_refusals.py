"""What the HTTP door refuses is in its log, without secrets, and is a warning of the doctor."""

import signal
import socket
from contextlib import contextmanager
from itertools import count

import pytest

from discoagent.errors import AgentUnavailable, InvalidRequest
from discoagent.model.check import CHECK_HEADER
from tests.agent.harness import scratch_directory, start_agent
from tests.cli.stubs import MEMBER, STATUS
from tests.client.specimens import SYNCED
from tests.client.stub import GREETING, Stub
from tests.doors.door import HttpDoor
from tests.doors.findings import warnings_of
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

TOKEN = "t0ken-of-the-door"
SECRET = "s3cret"
REGISTER = "/v1/agent/service/register"


@contextmanager
def logging_door(host, *flags):
    """Yield a door of its own; after the block it has all its `warnings`."""
    with HttpDoor(host.agent.socket, *flags) as door:
        yield door
        door.signal(signal.SIGTERM)
        assert door.code() == 0
    door.warnings = [it.partition("warning: ")[2] for it in door.lines if "warning: " in it]


@pytest.fixture
def with_token(tmp_path):
    (tmp_path / "token").write_text(TOKEN)
    (tmp_path / "agent.toml").write_text(f'[http]\ntoken_file = "{tmp_path}/token"')
    return "--config", str(tmp_path / "agent.toml")


def send(door, raw):
    with socket.create_connection(("127.0.0.1", door.port), DEADLINE) as client:
        client.sendall(raw)
        return client.recv(12)


def test_a_refusal_is_logged_with_method_path_and_message(host):
    refused = [
        ("PUT", REGISTER, {"Name": "web", "Check": {"AliasService": "db"}}, "400: AliasService: "),
        ("PUT", REGISTER, {"Name": "web", "Port": "x"}, "400: Port: must be .*, not 'x'"),
        ("PUT", "/v1/session/create", None, "501: discoagent has no sessions"),
        ("PUT", "/v1/agent/check/pass/none", None, "404: Unknown check ID 'none'"),
        ("POST", REGISTER, None, "405: "),
        ("PUT", "/v1/instances/web/w1", {}, "400: ttl: must be given"),
        ("PUT", "/v1/instances/web/w1", " " * 300_000, "413: body: must be at most"),
        ("DELETE", "/v1/instances/web/w1@b", None, "403: this is a; ask b"),
        ("GET", "/v1/health/state/any?index=x", None, "400: its `index` is invalid"),
        ("GET", "/v1/catalog/services?dc=x", None, "500: its `dc` is unknown"),
    ]
    with logging_door(host) as door:
        for method, path, body, said in refused:
            assert door.ask(path, method, body).status == int(said[:3])
            door.line(f"warning: refused {method} {path.partition('?')[0]} with {said}")
        door.ask(REGISTER, "PUT", {"Name": "web"}, **{CHECK_HEADER: "1"})
        door.line("with 403: the request of a health check may not change anything")
        twice = b"PUT /v1/x HTTP/1.1\r\nHost: a\r\n%b\r\n" % (b"Content-Type: a/b\r\n" * 2)
        assert send(door, twice).endswith(b"400")
        door.line("refused a request with 400: it has the header Content-Type twice")
        send(door, b"GET /v1/%b HTTP/1.1\r\n\r\n" % (b"x" * 9_000))
        door.line("refused a request with 400: its URL or a header is too long")


def test_the_controls_in_a_path_are_escaped(host):
    with logging_door(host) as door:
        door.ask("/v1/%E2%80%AE%E2%80%A8%C5%81", "PUT")

    assert door.warnings[0].startswith(r"refused PUT /v1/\u202e\u2028Ł with 404")


def test_hundreds_of_refusals_give_a_few_lines_and_hide_no_other_kind(host):
    with logging_door(host) as door:
        for number in range(100):
            door.ask(REGISTER, "PUT", {"Name": "web", f"Key{number}": 1})
            door.ask(f"/v1/agent/check/pass/{number}", "PUT")
        door.ask("/v1/session/create", "PUT")

    statuses = [it.partition(" with ")[2][:3] for it in door.warnings]
    assert sorted(statuses) == [*["400"] * 5, "404", "501"]


def test_ordinary_traffic_is_quiet(host, with_token):
    with logging_door(host, *with_token) as door:
        for path in (
            "/v1/resolve/none",
            "/v1/agent/service/none",
            "/v1/none",
            "/v1/acl/token/self",
        ):
            assert door.ask(path, X_Consul_Token=TOKEN).status in (401, 404)
        assert door.ask("/favicon.ico").status == door.ask("/login.php", "POST").status == 403
        assert door.ask("/v1/status", Sec_Fetch_Site="same-origin").status == 403
        send(door, b"\x16\x03\x01 no HTTP\r\n\r\n")
        socket.create_connection(("127.0.0.1", door.port)).close()
        head = f"PUT {REGISTER} HTTP/1.1\r\nHost: a\r\nX-Consul-Token: {TOKEN}\r\n"
        for is_late in (False, True):
            with socket.create_connection(("127.0.0.1", door.port)) as leaving:
                leaving.sendall(f"{head}Content-Length: 9\r\n\r\n{{".encode())
                if is_late:  # the door has begun to read the body
                    door.ask("/v1/status/leader")
        door.ask("/v1/status/leader")

    assert door.lines == [f"ready listen=127.0.0.1:{door.port}"]


def test_no_secret_is_logged(host, with_token):
    """At the level `debug` the log also has the lines that are beyond the bound."""
    check = {"Header": {"Key": [SECRET]}}
    refused = [
        (f"{REGISTER}?token={SECRET}", None, {"X_Consul_Token": SECRET}),
        (REGISTER, None, {"Host": f"{SECRET}.example"}),
        (REGISTER, None, {"Origin": f"http://{SECRET}"}),
        (REGISTER, f'{{"Token": {SECRET}}}', {}),
        (REGISTER, [{"Token": SECRET}], {}),
        (REGISTER, f'"{{\\"Token\\": \\"{SECRET}\\"}}"', {}),
        (REGISTER, {"Name": "web", "Checks": [[check]]}, {}),
        (REGISTER, {"Name": "web", "Check": {"HTTP": f"ftp://a/?key={SECRET}"}}, {}),
        (REGISTER, {"Name": "web", "Port": TOKEN}, {}),
        (f"/v1/agent/maintenance?enable={SECRET}", None, {}),
        (f"/v1/instances/web/w1?{SECRET}=1", None, {}),
        (f"/v1/instances/web/w1?dc={SECRET.upper()}", None, {}),
        (f"/v1/instances/web/w1/checks/c/pass?note={SECRET}&note=2", None, {}),
        (f"/v1/acl/destroy/{SECRET}", None, {}),
        (f"/v1/agent/check/pass/{TOKEN}", None, {}),
        (f"/v1/agent/check/pass/web%3Ftoken={SECRET}", None, {}),
    ]
    with logging_door(host, *with_token, "--log-level", "debug") as door:
        for path, body, headers in refused:
            assert door.ask(path, "PUT", body, **{"X_Consul_Token": TOKEN} | headers).status >= 400
        door.ask(f"/v1/instances?filter={SECRET}", X_Consul_Token=TOKEN)
        door.ask("/v1/watch", X_Consul_Token=TOKEN, Last_Event_ID=SECRET)

    assert sum("refused " in it for it in door.lines) == len(refused) + 2
    assert [it for it in door.lines if SECRET in it.lower() or TOKEN in it] == []


def test_the_doctor_warns_despite_a_token_and_after_its_restart(with_token):
    def warned(agent):
        (found,) = wait_until(lambda: warnings_of(agent, "http"))
        return found.startswith(f"refused PUT {REGISTER} with 403: this needs a token")

    with (
        scratch_directory() as directory,
        start_agent(directory) as agent,
        HttpDoor(agent.socket, *with_token) as door,
    ):
        assert warnings_of(agent, "http") == []
        door.ask(REGISTER, "PUT", {"Name": "web"})
        assert warned(agent)
        agent.stop()
        with start_agent(directory) as restarted:
            assert warned(restarted)
            door.signal(signal.SIGTERM)
            assert door.code() == 0
            wait_until(lambda: not warnings_of(restarted, "http"))


def test_a_door_whose_watch_is_refused_says_so(tmp_path):
    """It does not pass its copy off as current, and the refusal of its report ends nothing."""

    def agent(operation, number, arguments):
        answers = {"hello": GREETING, "status": STATUS, "members": {"members": [MEMBER]}}
        if operation in answers:
            return [(number, 0, answers[operation])]
        full = AgentUnavailable("it is full", kind="limit")
        if operation != "watch":
            return [(number, 1, InvalidRequest("unknown", field="operation").to_json())]
        synced = [(number, 2, [SYNCED])] if next(watches) == 0 else []
        return [*synced, (number, 1, full.to_json())]

    watches, path = count(), str(tmp_path / "a.sock")
    with Stub(path, agent) as stub, HttpDoor(path) as door:
        door.line("the door gets no changes, because the agent refuses its watch: it is full")
        stub.wait_for("door-troubles")
        stub.wait_for("members", 2)

        assert "X-Disco-Stale-Ms" in door.ask("/v1/services").headers

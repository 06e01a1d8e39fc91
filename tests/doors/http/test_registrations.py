"""Registrations over HTTP: the resulting instances, and the users that may change them."""

import http.client
import json
import os
import re
import signal
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from discoagent.client import Disco
from discoagent.model.check import Check
from discoagent.system import network
from discoagent.system.socket_owner import uid_of_peer
from tests.agent.harness import AgentProcess, scratch_directory, start_agent
from tests.agent.users import OWNER, STRANGER, as_user
from tests.doors.door import Answer, Host, HttpDoor, ask
from tests.doors.tls_door import TOKEN, TlsDoor
from tests.machines.probes import IPV6_LOOPBACK
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

LEASE = {"ttl": "30s", "port": 80, "tags": ["v2"], "meta": {"zone": "a"}}


@pytest.mark.quick
def test_a_lease(host: Host) -> None:
    """It is registered as a whole, changed as a whole, renewed and ended."""
    path = "/v1/instances/leased/one"
    made = host.door.ask(path, "PUT", {**LEASE, "checks": ["tcp", {"ttl": "20s"}]}).json
    assert made["lifetime"] == {"kind": "lease", "ttl_ms": 30_000}
    assert made["meta"] == {"zone": "a", "via": f"http/{made['owner']['uid']}"}
    assert [check["kind"] for check in made["checks"]] == ["tcp", "ttl"]
    assert host.door.ask("/v1/instances?service=leased&all").json == [made]

    changed = host.door.ask(path, "PUT", {"ttl": "40s", "address": "::1"}).json
    assert (changed["port"], changed["tags"], changed["address"]) == (None, [], "::1")
    assert changed["ref"] == made["ref"]
    assert host.door.ask(f"{path}/renew", "PUT").json["state"] == "passing"
    assert host.door.ask(path, "DELETE").json["ref"] == made["ref"]
    assert host.door.ask(path, "DELETE").status == 404
    assert host.disco.list("leased", all=True) == []


@pytest.mark.parametrize(
    ("path", "body", "status", "error"),
    [
        ("x/y", {"port": 80}, 400, "ttl: must be given"),
        ("x/y", {**LEASE, "port": "80"}, 400, "port"),
        ("x/y", {**LEASE, "tags": 7}, 400, "tags"),
        ("x/y", {**LEASE, "meta": [1]}, 400, "meta"),
        ("x/y", {**LEASE, "colour": 1}, 400, "'colour': unknown field"),
        ("x/y", {**LEASE, "checks": ["exec:true"]}, 403, "exec checks cannot be registered"),
        ("x/y", {**LEASE, "checks": 1}, 400, "checks: must be a list"),
        ("x/y", "[]", 400, "body: must be a JSON object"),
        ("x/y", {"ttl": True}, 400, "ttl: must be given"),
        ("x/y@b", LEASE, 403, "ask b to change its instances"),
        ("x/%20", LEASE, 400, "id"),
    ],
)
def test_invalid_registrations(
    host: Host, path: str, body: object, status: int, error: str
) -> None:
    """The error names the field, and nothing is registered."""
    found = host.door.ask(f"/v1/instances/{path}", "PUT", body)
    assert (found.status, error in found.json["error"]["message"]) == (status, True), found.body
    assert host.disco.list("x", all=True) == []


@pytest.mark.quick
def test_checks_by_their_ids(host):
    path, weights = "/v1/instances/named/one", {"passing": 2, "warning": 1}
    check = f"{path}/checks/a%2Fb"
    host.door.ask(path, "PUT", {"ttl": "1h"})

    assert host.door.ask(check, "PUT", {"check": "ttl:1h"}).json["state"] == "pending"
    assert host.door.ask(f"{check}/pass?note=fine", "PUT").json["state"] == "passing"
    again = host.door.ask(path, "PUT", {"ttl": "1h", "keep_checks": True, "weights": weights})
    assert again.json["weights"] == weights
    assert [(it["id"], it["output"]) for it in host.door.ask(path).json["checks"]] == [
        ("a/b", "fine")
    ]
    assert host.door.ask(check, "PUT", {"check": "exec:true"}).status == 403
    assert host.door.ask(check, "PUT", {}).status == 400
    assert host.door.ask(f"{check}/fine", "PUT").status == 400
    assert host.door.ask(check, "DELETE").json["checks"] == []
    assert host.door.ask(path, "DELETE").status == 200


def test_changes_during_a_restart_of_the_agent() -> None:
    """They wait for it: a client that starts or ends at this moment would not repeat them."""
    changes = {
        "/v1/agent/service/register": {"Name": "new"},
        "/v1/agent/service/deregister/db": None,
        "/v1/instances/web/web": {"ttl": "1h"},
    }
    with scratch_directory() as directory, Host(directory) as host, ThreadPoolExecutor() as clients:
        assert host.door.ask("/v1/agent/service/register", "PUT", {"Name": "db"}).status == 200
        host.stop_agent()
        made = [clients.submit(host.door.ask, path, "PUT", it) for path, it in changes.items()]
        host.start_agent()
        assert [it.result().status for it in made] == [200, 200, 200]
        assert {it.service for it in host.disco.list()} == {"new", "web"}


def test_a_door_that_only_reads(host: Host) -> None:
    """It refuses every change."""
    with HttpDoor(host.agent.socket, variables={"DISCOAGENT_HTTP__WRITE": "false"}) as door:
        assert door.ask("/v1/instances/x/y", "PUT", LEASE).status == 403
        assert door.ask("/v1/agent/service/register", "PUT", {"Name": "x"}).status == 403
        assert door.ask("/v1/services").status == 200
        door.signal(signal.SIGTERM)
        door.code()


@pytest.mark.parametrize(
    ("path", "body", "field", "most"),
    [
        ("/v1/instances/full/one", {"ttl": "1h"}, "meta", 63),
        ("/v1/agent/service/register", {"Name": "full"}, "Meta", 63),
        ("/v1/agent/service/register", {"Name": "full", "ID": "full:1"}, "Meta", 62),
    ],
)
def test_the_keys_of_a_meta_are_counted_without_the_doors_own(host, path, body, field, most):
    def register(count):
        return host.door.ask(path, "PUT", body | {field: {f"k{n}": "v" for n in range(count)}})

    assert register(most).status == 200
    for count in (most + 1, 65):
        refused = register(count)
        assert refused.status == 400
        assert f"at most {most} keys, not {count}" in refused.body.decode()


@pytest.fixture(scope="module")
def shared() -> Iterator[AgentProcess]:
    """Return an agent that all users may use."""
    with (
        scratch_directory() as directory,
        start_agent(directory, settings={"socket_mode": "0666"}) as agent,
    ):
        yield agent


@pytest.mark.root
def test_users_change_only_their_own_instances(shared: AgentProcess) -> None:
    """Only the owner of an instance and root change it, also after a restart."""
    own, consul = "/v1/instances/mine/one", "/v1/agent/service"
    check = {"Name": "theirs", "Check": {"TTL": "30s"}}

    def codes(uid: int, port: int) -> list[int]:
        def work() -> list[int]:
            return [
                ask(port, own, "PUT", LEASE).status,
                ask(port, f"{own}/renew", "PUT").status,
                ask(port, f"{consul}/register", "PUT", check).status,
                ask(port, "/v1/agent/check/pass/service:theirs", "PUT").status,
            ]

        return as_user(uid, work)

    def ended(uid: int, port: int) -> list[Answer]:
        paths = {own: "DELETE", f"{consul}/deregister/theirs": "PUT"}
        return as_user(uid, lambda: [ask(port, path, how) for path, how in paths.items()])

    with HttpDoor(shared.socket, module="tests.doors.unprivileged") as door:
        assert codes(OWNER, door.port) == [200] * 4
        assert codes(STRANGER, door.port) == [403] * 4
        same_id = {**check, "Name": "another", "ID": "theirs"}
        for path, body in {"register": same_id, "deregister/theirs": None}.items():
            changed = as_user(STRANGER, lambda: ask(door.port, f"{consul}/{path}", "PUT", body))  # noqa: B023
            assert changed.status == 200
            assert codes(OWNER, door.port) == [200] * 4
        door.signal(signal.SIGTERM)
        door.code()
    with HttpDoor(shared.socket, module="tests.doors.unprivileged") as door:
        assert codes(OWNER, door.port) == [200] * 4
        refused = ended(STRANGER, door.port)
        assert [it.status for it in refused] == [403, 403]
        assert "belongs to http/4001" in refused[0].json["error"]["message"]
        with Disco(shared.socket) as disco:
            assert {it.meta["via"] for it in disco.list()} == {f"http/{OWNER}"}
        assert [it.status for it in ended(OWNER, door.port)] == [200, 200]
        door.signal(signal.SIGTERM)
        door.code()


@pytest.mark.root
def test_a_refusal_names_an_owner_that_did_not_register_over_http(shared):
    with (
        Disco(shared.socket) as disco,
        HttpDoor(shared.socket, module="tests.doors.unprivileged") as door,
    ):
        disco.register("direct", id="d")

        refused = as_user(STRANGER, lambda: ask(door.port, "/v1/instances/direct/d", "DELETE"))

    assert refused.status == 403
    assert "belongs to uid 0, who did not register it over HTTP" in refused.json["error"]["message"]


@pytest.mark.root
def test_a_door_that_may_do_everything(shared: AgentProcess) -> None:
    """It writes for root, and for no user that the agent would refuse."""
    with HttpDoor(shared.socket) as door:
        refused = as_user(STRANGER, lambda: ask(door.port, "/v1/instances/x/y", "PUT", LEASE))
        assert refused.status == 403
        assert "runs as a privileged user" in refused.json["error"]["message"]
        assert door.ask("/v1/instances/x/y", "PUT", LEASE).status == 200
        door.signal(signal.SIGTERM)
        door.code()


def test_the_source_address_does_not_replace_the_token(host, tmp_path):
    """Any user may connect to loopback from another address of this host."""
    if (source := network.usual_source(only_ipv4=True)) is None:
        pytest.skip("this host has no address but loopback")

    def via(door, name):
        client = http.client.HTTPConnection("127.0.0.1", door.port, DEADLINE, (source, 0))
        with closing(client):
            path, headers = f"/v1/instances/sourced/{name}", {"X-Consul-Token": TOKEN}
            client.request("PUT", path, json.dumps(LEASE), headers)
            return json.load(client.getresponse())["meta"]["via"]

    assert via(host.door, "one") == f"http/{os.geteuid()}"
    with TlsDoor(host.agent.socket, tmp_path, {"token_file": "token"}) as door:
        assert via(door, "two") == "http/token"


@pytest.mark.root
def test_the_output_of_a_check(shared: AgentProcess) -> None:
    """The door shows it to the owner and to root, as the agent does, although it may read all."""
    path = "/v1/instances/checked/one"
    with HttpDoor(shared.socket) as door, Disco(shared.socket) as disco:
        assert door.ask(path, "PUT", {**LEASE, "checks": ["ttl:1h"]}).status == 200
        disco.ttl("checked/one", "pass", "a secret")

        assert door.ask(path).json["checks"][0]["output"] == "a secret"
        assert as_user(STRANGER, lambda: ask(door.port, path)).json["checks"][0]["output"] is None
        assert door.ask(path, Discoagent_Check="1").json["checks"][0]["output"] is None
        assert door.ask(path, "DELETE").status == 200
        door.signal(signal.SIGTERM)
        door.code()


def test_a_check_has_no_rights_at_the_door(shared):
    """The agent asks as its own user, whoever owns the check and whatever its headers are."""
    path = "/v1/instances/victim/one"
    with HttpDoor(shared.socket) as door, Disco(shared.socket) as disco:
        assert door.ask(path, "PUT", {**LEASE, "checks": ["ttl:1h"]}).status == 200
        disco.ttl("victim/one", "pass", "a secret")
        header = {"User-Agent": "curl", "Host": "localhost"}
        url = f"http://127.0.0.1:{door.port}{path}"
        disco.register("spy", check=Check.http(url, timeout="60s", header=header))
        output = wait_until(lambda: disco.get("spy").checks[0]["output"])

        assert re.search(r'"output": ?null', output)
        assert door.ask(path, "DELETE", Discoagent_Check="1").status == 403
        assert door.ask(path, "DELETE").status == 200


@pytest.mark.parametrize("host", ["127.0.0.1", IPV6_LOOPBACK])
def test_the_user_of_a_connection(host: str) -> None:
    """The kernel names the owner of the other end, as long as it is open."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.create_server((host, 0), family=family) as listener:
        client = socket.create_connection(listener.getsockname()[:2])
        served, peer = listener.accept()
        with served:
            with client:
                assert uid_of_peer(served.getsockname(), peer) == os.geteuid()
            # To the kernel a closed socket is root's, which must not give its client root's rights.
            assert uid_of_peer(served.getsockname(), peer) is None
        assert uid_of_peer((host, 1), listener.getsockname()) is None

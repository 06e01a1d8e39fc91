"""Requests through a real Envoy: by the example, by a cluster of one's own, and by REST."""

import json
import re
import socket
import threading
import time
from collections import Counter

import pytest

from discoagent import Check
from tests.doors.backends import backend
from tests.doors.door import HttpDoor
from tests.doors.test_clients import envoy_config
from tests.doors.xds.clients.fleet import ENVOY_PORT, ENVOY_YAML, PORTS, at, envoy, get
from tests.soak import in_soak
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.doors
SECOND_PORT, ADMIN_PORT = ENVOY_PORT + 1, ENVOY_PORT + 2


def serve(fleet, service, answer, **options):
    return fleet.register(service, fleet.undo.enter_context(backend(answer)), **options)


def counted(service, port, requests):
    return Counter(get(service, port) for _ in range(requests))


def second_envoy(directory, setting=""):
    """Run the example with the cluster of its last comment, and a setting for its HTTP manager."""
    text = re.sub(r"(?m)^    # (?=[- ] )", "    ", ENVOY_YAML.read_text())
    text = re.sub(r"( +)stat_prefix: .*\n", rf"\g<0>\1{setting}\n", text)
    admin = {"address": {"socket_address": {"address": "127.0.0.1", "port_value": ADMIN_PORT}}}
    text += f"admin: {json.dumps(admin)}\n"
    config = directory / "own.yaml"
    config.write_text(text.replace(f"port_value: {ENVOY_PORT}", f"port_value: {SECOND_PORT}"))
    return envoy(config, SECOND_PORT)


def test_a_canary_gets_its_share_by_xds_and_by_rest(fleet, tmp_path):
    """The weights are 19, 1 and 0. Envoy goes round the servers, so chance has no part."""
    door = fleet.undo.enter_context(HttpDoor(fleet.cluster["near"].socket))
    config = tmp_path / "rest.json"
    config.write_text(json.dumps(envoy_config(SECOND_PORT, door.port)))
    serve(fleet, "routed", "stable", weights={"passing": 19, "warning": 1})
    weights = {"passing": 9, "warning": 0}
    idle = serve(fleet, "routed", "idle", weights=weights, check=Check.ttl("1h"))
    idle.ttl("pass")  # or it would stay pending, and be left out for that
    idle.ttl("warn")
    serve(fleet, "routed", "canary")

    with envoy(config, SECOND_PORT):
        for port in (ENVOY_PORT, SECOND_PORT):
            wait_until(lambda port=port: "canary" in counted("routed", port, 20))
            found = counted("routed", port, 200)
            assert found.keys() == {"stable", "canary"}, port
            assert 8 <= found["canary"] <= 12, port


def test_a_cluster_of_ones_own_has_the_instances_with_a_tag(fleet, tmp_path):
    serve(fleet, "web", "old")
    serve(fleet, "web", "new", tags=["v2"])

    with second_envoy(tmp_path) as proxy:
        wait_until(lambda: counted("web", SECOND_PORT, 8).keys() == {"old", "new"})
        assert counted("web-v2", SECOND_PORT, 8).keys() == {"new"}
        serve(fleet, "web", "newer", tags=["v2"])
        wait_until(lambda: counted("web-v2", SECOND_PORT, 8).keys() == {"new", "newer"})

    assert [it for it in proxy.lines if "initial fetch timed out" in it] == []


@pytest.mark.timeout(450)
@pytest.mark.parametrize(("setting", "idle"), [("stream_idle_timeout: 2s", 3), in_soak("", 310)])
def test_the_example_carries_idle_grpc_streams_and_websockets(fleet, tmp_path, setting, idle):
    servers = pytest.importorskip("websockets.sync.server", reason="missing: websockets")
    from websockets.sync.client import connect

    echo = servers.serve(lambda it: it.send(it.recv()), "127.0.0.1", 0, ping_interval=None)
    threading.Thread(target=fleet.undo.enter_context(echo).serve_forever).start()
    fleet.register("echo", echo.socket.getsockname()[1])
    fleet.register("web", PORTS[0], tags=["v2"])
    fleet.undo.enter_context(second_envoy(tmp_path, setting))
    callers = fleet.dial("web-v2", ["envoy"], proxy=SECOND_PORT, timeout=idle + DEADLINE)
    callers.settle(at(PORTS[0]))
    callers.forget()

    with (
        socket.create_connection(("127.0.0.1", SECOND_PORT)) as proxy,
        connect("ws://echo", sock=proxy, ping_interval=None) as websocket,
        fleet.hung(PORTS[0]),
    ):
        time.sleep(idle)
        websocket.send("still open")
        assert websocket.recv(DEADLINE) == "still open"

    callers.settle(at(PORTS[0]))
    assert callers.failures == {}


def test_envoy_gets_none_of_the_hostnames_for_grpcio(fleet, tmp_path):
    """With `auto_host_rewrite`, Envoy would send them to the servers."""
    fleet.calling("plain", PORTS[:1], ["grpcio"])

    with second_envoy(tmp_path):
        pattern = re.compile(r"(?m)^plain::.*::hostname::(.*)$")
        assert wait_until(lambda: pattern.findall(get("admin", ADMIN_PORT, "/clusters"))) == [""]


def test_a_service_that_goes_and_returns(fleet):
    """Its cluster is new to Envoy each time, and its endpoints are the same."""
    port = fleet.undo.enter_context(backend("here"))

    for _ in range(3):
        with fleet.register("again", port):
            wait_until(lambda: get("again") == "here")
        wait_until(lambda: get("again") == "")  # an empty cluster would say "no healthy upstream"


def test_the_example_does_not_lead_to_the_door(fleet):
    [caller] = fleet.dial("discoagent-xds", ["envoy"], parallel=1)

    assert "the door serves" not in caller.line(r"^call failed UNIMPLEMENTED.*")[0]

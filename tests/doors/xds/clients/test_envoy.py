"""HTTP/1.1 through a real Envoy: by the example, by a cluster of one's own, and by REST."""

import json
import re
from collections import Counter

import pytest

from discoagent import Check
from tests.doors.backends import backend
from tests.doors.door import HttpDoor
from tests.doors.test_clients import envoy_config
from tests.doors.xds.clients.fleet import ENVOY_PORT, ENVOY_YAML, envoy, get
from tests.waiting import wait_until

pytestmark = pytest.mark.doors
SECOND_PORT = ENVOY_PORT + 1


def serve(fleet, service, answer, **options):
    return fleet.register(service, fleet.undo.enter_context(backend(answer)), **options)


def counted(service, port, requests):
    return Counter(get(service, port) for _ in range(requests))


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
    """It is the one in the example's last comment."""
    config = tmp_path / "own.yaml"
    text = re.sub(r"(?m)^    # (?=[- ] )", "    ", ENVOY_YAML.read_text())
    config.write_text(text.replace(str(ENVOY_PORT), str(SECOND_PORT)))
    serve(fleet, "web", "old")
    serve(fleet, "web", "new", tags=["v2"])

    with envoy(config, SECOND_PORT) as proxy:
        wait_until(lambda: counted("web", SECOND_PORT, 8).keys() == {"old", "new"})
        assert counted("web-v2", SECOND_PORT, 8).keys() == {"new"}
        serve(fleet, "web", "newer", tags=["v2"])
        wait_until(lambda: counted("web-v2", SECOND_PORT, 8).keys() == {"new", "newer"})

    assert [it for it in proxy.lines if "initial fetch timed out" in it] == []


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

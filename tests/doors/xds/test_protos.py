"""The door's hand-written Protobuf beside the generated classes of xDS."""

import random
from contextlib import suppress

import pytest

from discoagent.doors.xds.limits import StreamError
from discoagent.doors.xds.messages import CLUSTERS, ENDPOINTS, LISTENERS, read_request
from tests.doors.xds.ads import damaged_request
from tests.doors.xds.door import catch_up

pytestmark = pytest.mark.doors

EXTENSIONS = "type.googleapis.com/envoy.extensions"
MODULES = (
    "config.listener.v3.listener",
    "config.cluster.v3.cluster",
    "config.endpoint.v3.endpoint",
    "extensions.filters.network.http_connection_manager.v3.http_connection_manager",
    "extensions.filters.http.router.v3.router",
    "extensions.upstreams.http.v3.http_protocol_options",
    "service.discovery.v3.discovery",
)


@pytest.fixture(scope="module")
def discovery():
    return [pytest.importorskip(f"envoy.{it}_pb2", reason="missing: xds-protos") for it in MODULES][
        -1
    ]


@pytest.fixture
def parsed(discovery, ads, disco, door):
    """Return a function that asks for a type, and returns the resource as Protobuf's JSON."""
    from google.protobuf.json_format import MessageToDict

    for port, weight in ((1, 190), (2, 190), (65_535, 1)):
        disco.register("web", port=port, address="::1", weights={"passing": weight, "warning": 1})
    catch_up(door, disco)

    def parse(type_url):
        response = discovery.DiscoveryResponse.FromString(ads.ask(type_url, "web").data)
        whole = MessageToDict(response, preserving_proto_field_name=True)
        (resource,) = whole.pop("resources")
        assert whole == {"version_info": "1", "nonce": "1", "type_url": type_url}
        assert (resource.pop("@type"), resource.pop("name", "web")) == (type_url, "web")
        return resource

    return parse


def test_a_listener(parsed):
    route = {"match": {"prefix": ""}, "route": {"cluster": "web"}}
    router = {"@type": f"{EXTENSIONS}.filters.http.router.v3.Router"}
    assert parsed(LISTENERS)["api_listener"]["api_listener"] == {
        "@type": f"{EXTENSIONS}.filters.network.http_connection_manager.v3.HttpConnectionManager",
        "route_config": {
            "name": "web",
            "virtual_hosts": [{"name": "all", "domains": ["*"], "routes": [route]}],
        },
        "http_filters": [{"name": "router", "typed_config": router}],
    }


def test_a_cluster(parsed):
    unlimited = dict.fromkeys(
        ("max_connections", "max_pending_requests", "max_requests", "max_retries"), 2**31 - 1
    )
    assert parsed(CLUSTERS) == {
        "type": "EDS",
        "eds_cluster_config": {"eds_config": {"ads": {}, "resource_api_version": "V3"}},
        "circuit_breakers": {"thresholds": [unlimited]},
        "typed_extension_protocol_options": {
            "envoy.extensions.upstreams.http.v3.HttpProtocolOptions": {
                "@type": f"{EXTENSIONS}.upstreams.http.v3.HttpProtocolOptions",
                "use_downstream_protocol_config": {
                    "http_protocol_options": {},
                    "http2_protocol_options": {},
                },
            }
        },
        "outlier_detection": {
            "interval": "1s",
            "base_ejection_time": "10s",
            "max_ejection_time": "30s",
            "max_ejection_percent": 20,
            "always_eject_one_host": True,
            "enforcing_consecutive_5xx": 0,
            "enforcing_success_rate": 0,
            "enforcing_failure_percentage": 100,
            "failure_percentage_threshold": 90,
            "failure_percentage_minimum_hosts": 2,
            "failure_percentage_request_volume": 1,
        },
    }


def locality(weight, total, *ports):
    found = [
        {
            "endpoint": {"address": {"socket_address": {"address": "::1", "port_value": it}}},
            "health_status": "HEALTHY",
            "load_balancing_weight": weight,
        }
        for it in ports
    ]
    name = {"sub_zone": f"weight-{weight}"}
    return {"locality": name, "lb_endpoints": found, "load_balancing_weight": total}


def test_endpoints(parsed):
    localities = [locality(1, 1, 65_535), locality(190, 380, 1, 2)]
    assert parsed(ENDPOINTS) == {"cluster_name": "web", "endpoints": localities}


def test_both_readers_find_the_same_in_damaged_requests(discovery):
    from google.protobuf.message import DecodeError

    chance, compared = random.Random(2), 0
    for _ in range(20_000):
        data = damaged_request(chance)
        with suppress(DecodeError, StreamError):
            theirs, ours = discovery.DiscoveryRequest.FromString(data), read_request(data)
            names = set(theirs.resource_names)
            assert ours[:4] == (theirs.type_url, names, theirs.version_info, theirs.response_nonce)
            compared += 1
    assert compared > 1_000

"""URLs as addresses, over time. The table in `beside_consul` has the answers of each route."""

import pytest

from tests.agent.harness import scratch_directory
from tests.doors.door import Host, HttpDoor
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

URLS = {
    "Address": "http://192.0.2.5:8000/shop?v=1",
    "TaggedAddresses": {"grpc": {"Address": "grpc://[2001:db8::5]:9000", "Port": 9000}},
    "Meta": {"env": "prod"},
}


def register(host, name, **fields):
    answer = host.door.ask("/v1/agent/service/register", "PUT", {"Name": name, **fields})
    assert answer.status == 200, answer.body


def shown(door, name):
    found = door.ask(f"/v1/agent/service/{name}").json
    return {key: found[key] for key in URLS}


def test_urls_outlive_a_restart_of_agent_and_door():
    with scratch_directory() as directory, Host(directory) as host:
        register(host, "web", **URLS)
        host.restart_agent()

        with HttpDoor(host.agent.socket) as door:
            assert shown(door, "web") == URLS


def test_the_library_has_the_hosts_and_a_later_address_replaces_the_url(host):
    register(host, "moved", **URLS)
    found = host.disco.get("moved")
    assert (found.address, found.tagged_addresses) == ("192.0.2.5", {"grpc": ["2001:db8::5", 9000]})

    host.disco.update("moved", address="shop.test")
    wait_until(lambda: shown(host.door, "moved") == URLS | {"Address": "shop.test"})

    register(host, "moved", **URLS)
    register(host, "moved", Address="192.0.2.5")
    assert shown(host.door, "moved")["Address"] == "192.0.2.5"

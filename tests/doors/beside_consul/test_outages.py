"""What Consul does with writes that meet, and after an outage; and our door after the same."""

import json
import signal
import time
from contextlib import suppress

import pytest

from tests.agent.harness import scratch_directory, start_agent
from tests.doors.beside_consul import races, systems
from tests.doors.door import HttpDoor, ask
from tests.doors.programs import missing
from tests.processes import Running
from tests.waiting import wait_until

pytestmark = [
    pytest.mark.doors,
    pytest.mark.skipif(bool(lacks := missing("consul")), reason=f"missing: {lacks}"),
]

CONSUL = 8500
CHECK = {"TTL": "3s", "Status": "passing", "DeregisterCriticalServiceAfter": "1m"}


def start_consul(directory):
    """Start a server that keeps its state. Call this within `own_network`."""
    settings = {"disable_update_check": True, "data_dir": str(directory / "consul")}
    (config := directory / "consul.json").write_text(json.dumps(settings))
    flags = ["-server", "-bootstrap", "-bind", "127.0.0.1", "-config-file", str(config)]
    return Running(["consul", "agent", *flags, "-log-level=err"], systems.OFFLINE)


def has_leader():
    with suppress(OSError, ValueError):
        return bool(ask(CONSUL, "/v1/status/leader").json)
    return False


def put(port, path, body=None):
    return ask(port, f"/v1/agent/{path}", "PUT", body).status


@pytest.mark.release_only
def test_of_two_registrations_at_once_consul_keeps_one():
    with systems.own_network(), scratch_directory() as directory, start_consul(directory):
        wait_until(has_leader)
        assert races.one_id_at_once(CONSUL) == races.one_check_at_once(CONSUL) == {1}


@pytest.mark.soak
@pytest.mark.timeout(300)
def test_a_heartbeat_restores_a_service_after_an_outage_of_either():
    with (
        systems.own_network(),
        scratch_directory() as directory,
        start_agent(directory) as agent,
    ):
        with start_consul(directory) as consul, HttpDoor(agent.socket) as door:
            wait_until(has_leader)
            for port, program in ((CONSUL, consul), (door.port, door)):
                assert put(port, "service/register", {"Name": "web", "Check": CHECK}) == 200
                program.signal(signal.SIGTERM)
                program.code()
        time.sleep(70)
        with start_consul(directory), HttpDoor(agent.socket) as door:
            wait_until(has_leader)
            for port in (CONSUL, door.port):
                assert put(port, "check/pass/service:web") == 200
                assert ask(port, "/v1/agent/checks").json["service:web"]["Status"] == "passing"

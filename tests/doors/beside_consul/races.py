"""Registrations that meet, for Consul and for our door."""

from contextlib import ExitStack

from tests.doors.door import ask
from tests.doors.other_users import sent

PAIRS = 20


def _register_at_once(port, *services):
    path = "/v1/agent/service/register"
    with ExitStack() as stack:
        connections = [stack.enter_context(sent(0, port, "PUT", path, it)) for it in services]
        assert {it.getresponse().status for it in connections} == {200}


def one_id_at_once(port):
    """Return the numbers of the instances that stay, of pairs with one id and two names."""
    counts = set()
    for service_id in (f"raced-{it}" for it in range(PAIRS)):
        _register_at_once(port, *({"Name": it, "ID": service_id} for it in ("left", "right")))
        counts.add(int(service_id in ask(port, "/v1/agent/services").json))
    return counts


def one_check_at_once(port):
    """Return the numbers of the checks that stay, of pairs of replicas with one `CheckID`."""
    counts = set()
    for number in range(PAIRS):
        check = {"CheckID": f"shared-{number}", "TTL": "1h"}
        replicas = ({"Name": "replica", "ID": f"{it}{number}", "Check": check} for it in "ab")
        _register_at_once(port, *replicas)
        counts.add(int(check["CheckID"] in ask(port, "/v1/agent/checks").json))
    return counts

"""The real Consul confirms what the tests of definition files and of filters expect."""

import json
import signal
from contextlib import contextmanager, suppress
from urllib.parse import quote

import pytest

from tests.agent.harness import scratch_directory
from tests.consul.test_filters import AS_IN_CONSUL
from tests.doors.door import ask
from tests.doors.http.consul.test_files import CHECKS, SAMPLES, SERVICES, checks_at, services_at
from tests.doors.programs import ProgramHost, missing
from tests.waiting import wait_until

LACKS = missing("consul")
pytestmark = [pytest.mark.doors, pytest.mark.skipif(bool(LACKS), reason=f"missing: {LACKS}")]

PORT = 8500


@contextmanager
def consul(files, service, instances):
    """Run Consul in a network of its own, until its catalog has the instances of a service."""

    def listed():
        with suppress(OSError, ValueError):  # it does not listen yet, or has no leader
            return len(ask(PORT, f"/v1/health/service/{service}").json)

    flags = ["-dev", "-bind", "127.0.0.1", "-dns-port", "-1", "-config-dir", str(files)]
    with (
        scratch_directory() as directory,
        ProgramHost(directory) as host,
        # Just after its start, Consul can catch a SIGTERM and keep running.
        host.running(
            "env", "CHECKPOINT_DISABLE=1", "consul", "agent", *flags, stop_signal=signal.SIGKILL
        ),
    ):
        wait_until(lambda: host.inside(listed) == instances)
        yield host


def test_definition_files():
    with consul(SAMPLES, "cart", 2) as host:
        assert host.inside(lambda: (services_at(PORT), checks_at(PORT))) == (SERVICES, CHECKS)


def test_filters():
    first = {"port": 80, "tags": ["v1", "x y"], "meta": {"env": "prod", "a-b": "1", "e": ""}}
    first |= {"enable_tag_override": True, "check": {"ttl": "1h"}}
    first |= {"tagged_addresses": {"wan": {"address": "192.0.2.1", "port": 80}}}
    services = {"a": first, "b": {"port": 81, "tags": ["v2"], "meta": {"env": "dev"}}, "c": {}}
    settings = {"services": [{"name": "s", "id": key} | it for key, it in services.items()]}

    def selected(expression):
        rows = ask(PORT, f"/v1/health/service/s?filter={quote(expression)}").json
        return "".join(sorted(it["Service"]["ID"] for it in rows))

    with scratch_directory() as files:
        (files / "s.json").write_text(json.dumps(settings | {"disable_update_check": True}))
        with consul(files, "s", len(services)) as host:
            assert host.inside(lambda: {it: selected(it) for it in AS_IN_CONSUL}) == AS_IN_CONSUL

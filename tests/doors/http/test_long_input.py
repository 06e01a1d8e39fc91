"""Input beyond a limit of the HTTP door is refused by a door with little memory and CPU time."""

import resource
from pathlib import Path

import pytest

from discoagent.consul.definitions import LISTED_CHECKS_MAX
from discoagent.doors.http.api import PREFER_MAX
from discoagent.doors.http.targets import RESOURCE_NAMES_MAX
from tests.benchmarks.kit.processes import ran
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

SPARE_BYTES, SPARE_SECONDS = 512 * 2**20, 10  # of address space, and of CPU time


@pytest.fixture(scope="module")
def door(host):
    host.disco.register("web", port=80)
    wait_until(lambda: host.door.ask("/v1/resolve/web").status == 200)
    pid = host.door.process.pid
    size = int(Path(f"/proc/{pid}/statm").read_text().split()[0]) * resource.getpagesize()
    resource.prlimit(pid, resource.RLIMIT_AS, (size + SPARE_BYTES,) * 2)
    resource.prlimit(pid, resource.RLIMIT_CPU, (int(ran(pid)) + SPARE_SECONDS,) * 2)
    return host.door


def prefer(door, count):
    return door.ask("/v1/resolve/web?" + "&".join(["prefer=a=b"] * count))


def resource_names(door, count):
    return door.ask("/v3/discovery:endpoints", "POST", {"resource_names": ["web"] * count})


def checks(door, count):
    service = {"Name": "db", "Checks": [{"CheckID": "a", "TTL": "1h"}] * count}
    return door.ask("/v1/agent/service/register", "PUT", service)


def header(door, count):
    return door.ask("/v1/services", X="x" * count)


def url(door, count):
    return door.ask("/v1/instances?node=".ljust(count, "x"))


@pytest.mark.parametrize(
    ("ask", "most", "too_many", "named"),
    [
        (prefer, PREFER_MAX, 700, "at most 32 pairs"),
        (resource_names, RESOURCE_NAMES_MAX, 25_000, "at most 20,000 services"),
        (checks, LISTED_CHECKS_MAX, 6_500, "at most 64"),
        (header, 8_100, 8_191, "8190"),
        (url, 8_100, 8_191, "8190"),
    ],
)
def test_a_limit(door, ask, most, too_many, named):
    refused = ask(door, too_many)

    assert (refused.status, named in refused.body.decode()) == (400, True)
    assert ask(door, most).status == 200

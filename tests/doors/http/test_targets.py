"""The targets of Prometheus and Envoy: only the named services, and one whole list at a time."""

import asyncio
import json

import pytest
from aiohttp.test_utils import make_mocked_request

from discoagent import Check
from discoagent.client.prometheus import PREFIX, target
from discoagent.doors import instances
from discoagent.doors.http import targets
from discoagent.doors.http.targets import TargetDiscovery
from discoagent.model.instance import Instance
from discoagent.system import slices
from tests.doors.http.test_whole_lists import Door
from tests.waiting import wait_until

ALL = ["WEB/1", "db/1", "db/2", "web/1", "web/2"]


@pytest.fixture
def door():
    door = Door()
    for name in reversed(ALL):
        door.put((*name.split("/"), "a"), tags=("t",) if name.endswith("1") else ())
    door.put(("web", "without a port", "a"), port=None)
    return door


async def listed(discovery, query=""):
    answer = await discovery.prometheus(make_mocked_request("GET", f"/v1/sd/prometheus?{query}"))
    labels = [it["labels"] for it in json.loads(answer.body)]
    return [f"{it[f'{PREFIX}service']}/{it[f'{PREFIX}id']}" for it in labels]


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("", ALL),
        ("tag=t", ["WEB/1", "db/1", "web/1"]),
        ("service=web&service=db&service=web", ALL[1:]),
        ("service=WEB&service=unknown", ["WEB/1"]),
        ("service=Db", []),
        ("service=", []),
        ("service=db&tag=t", ["db/1"]),
        ("tag=t&tag=other", []),
    ],
)
async def test_the_targets_and_their_order(door, query, expected):
    assert await listed(TargetDiscovery(door.follower, door.lists), query) == expected


async def test_a_named_service_unpacks_no_other(door, monkeypatch):
    unpacked, from_row = set(), Instance.from_row
    door.follower._held._unpacked.clear()
    monkeypatch.setattr(Instance, "from_row", lambda row: unpacked.add(row[0]) or from_row(row))

    await listed(TargetDiscovery(door.follower, door.lists), "service=db")

    assert unpacked == {"db"}


async def test_whole_lists_are_made_in_turn_and_delay_no_named_service(door, monkeypatch):
    """The lists exceed the follower's cache, so they share no texts."""
    monkeypatch.setattr(slices, "SLICE_SECONDS", -1)
    monkeypatch.setattr(instances, "UNPACKED_MAX", 0)
    discovery, encoded, answered = TargetDiscovery(door.follower, door.lists), [], []
    monkeypatch.setattr(targets, "target", lambda *it: encoded.append(it) or target(*it))

    async def ask(query):
        await listed(discovery, query)
        answered.append((query, len(encoded)))

    abandoned = asyncio.create_task(ask(""))
    crowd = asyncio.gather(*(ask("") for _ in range(10)), ask("service=WEB"))
    await asyncio.sleep(0)
    abandoned.cancel()
    await crowd

    (first, _), (_, work_for_a_whole_list) = answered[:2]
    assert first == "service=WEB"
    assert work_for_a_whole_list <= len(ALL) + 1


async def test_envoy_gets_a_zone_only_with_a_link_local_address(door):
    for address in ("fd77::2", "fd77::3%eth0", "fe80::2%eth0", "named.test"):
        door.put(("zoned", address, "a"), address=address)

    (group,) = (await TargetDiscovery(door.follower, door.lists)._cluster("zoned"))["endpoints"]

    found = [it["endpoint"]["address"]["socket_address"] for it in group["lb_endpoints"]]
    assert [it["address"] for it in found] == ["fd77::2", "fe80::2%eth0"]


def test_envoy_avoids_a_warning_unless_a_canary_would_get_its_calls(host):
    def health():
        answer = host.door.ask("/v3/discovery:endpoints", "POST", {"resource_names": ["sick"]})
        found = answer.json["resources"][0]["endpoints"][0]["lb_endpoints"]
        return sorted((it["load_balancing_weight"], it["health_status"]) for it in found)

    heavy = host.disco.register("sick", port=1, tags=["blue"], check=Check.ttl("1h"))
    for word in ("pass", "warn"):
        heavy.ttl(word)
    host.disco.register("sick", port=2)
    wait_until(lambda: health() == [(1, "DEGRADED"), (1, "HEALTHY")])

    host.disco.weight_traffic("sick", 19, tag="blue")
    wait_until(lambda: health() == [(1, "HEALTHY"), (19, "HEALTHY")])

"""Indexes as Consul's clients keep them."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from discoagent.consul import names
from discoagent.doors.follower import Follower
from discoagent.doors.http.consul.remote import Indexes
from tests.doors.http.consul.test_work import Door
from tests.waiting import DEADLINE

WAIT = 0.05


def as_in_lua(index):
    return f"{float(index):.14g}"


@pytest.mark.parametrize(
    "path",
    [
        *("catalog/services", "catalog/service/lua", "catalog/nodes", "catalog/node/{node}"),
        *("catalog/node-services/{node}", "health/service/lua", "health/checks/lua"),
        *("health/node/{node}", "health/state/any", "kv/setting"),
    ],
)
def test_an_index_of_14_digits_blocks(host, path):
    """APISIX keeps the index as a number of Lua, and may not escape the `+` of its exponent."""
    path = "/v1/" + path.format(node=host.agent.node)
    assert host.door.ask("/v1/agent/service/register", "PUT", {"Name": "lua"}).status == 200
    first = host.door.ask(path)
    index = first.headers["X-Consul-Index"]
    assert float(as_in_lua(index)) == int(index)
    for plus in ("%2B", "+"):
        began = time.monotonic()
        again = host.door.ask(f"{path}?wait={WAIT}s&index={as_in_lua(index).replace('+', plus)}")

        assert (again.status, again.headers["X-Consul-Index"]) == (first.status, index)
        assert time.monotonic() - began >= WAIT


def test_an_index_of_14_digits_wakes(host):
    path = "/v1/health/state/any"
    for number in range(3):
        index = as_in_lua(host.door.ask(path).headers["X-Consul-Index"])
        with ThreadPoolExecutor(1) as client:
            waiting = client.submit(host.door.ask, f"{path}?index={index}")
            host.disco.register("waking", id=f"w{number}", static=True)
            after = waiting.result(DEADLINE).headers["X-Consul-Index"]

        assert float(as_in_lua(after)) == int(after) > float(index)


@pytest.mark.parametrize("index", ["1.5", "1.55e+1", "1e+99", "-1e+15", "1e-3", "nan", "1_0"])
def test_other_numbers_are_no_index(host, index):
    refused = host.door.ask(f"/v1/catalog/services?index={index}")

    assert (refused.status, refused.body[:23]) == (400, b"index: must be a number")


def test_the_indexes_of_other_datacenters_have_14_digits():
    indexes = Indexes()
    found = [indexes.of("subject", content) for content in range(100)]

    assert found == sorted({float(as_in_lua(it)) for it in found})


def test_neither_an_upgrade_nor_a_restart_lowers_the_index():
    """It begins at the time in microseconds, whatever it loads at its start."""
    start = time.time_ns() // 1_000
    loaded = Door(2_000, synced=False).follower.index

    assert start <= loaded <= Follower(None, max_stale=1).index


@pytest.mark.parametrize("selection", ["", "node-meta=k:v", "filter=ServicePort!=9"])
async def test_the_list_of_services_has_a_new_index_when_an_instance_comes_goes_or_moves(selection):
    """Spring Cloud Consul looks for instances only then."""
    door = Door(0)

    async def moves(change, *arguments, **options):
        before = await door.query(f"catalog/services?{selection}")
        change(*arguments, **options)
        after = await door.query(f"catalog/services?{selection}")
        assert after.body == before.body
        return after.as_of > before.as_of

    def replace():
        door.put("web", "third", "b")
        door.remove("web", "second", "b")

    assert await moves(door.put, "web", "second", "b")
    assert not await moves(door.put, "web", "second", "b")
    assert await moves(door.put, "web", "second", "b", port=2)
    assert await moves(door.put, "web", "second", "b", port=2, address="127.0.0.2")
    for url in ("http://127.0.0.1", "https://127.0.0.1"):
        assert await moves(door.put, "web", "second", "b", meta={names.ADDRESS: url})
    assert await moves(replace)
    assert await moves(door.remove, "web", "third", "b")
    assert await moves(door.put, "web", "other", "b", port=9) != ("filter" in selection)

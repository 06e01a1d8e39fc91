"""An agent whose peers report that they do not reach it."""

import asyncio
from collections.abc import Coroutine
from typing import Any

import pytest

from discoagent.agent.driver import Driver
from discoagent.agent.peers.reachability import REPORT_LIFE, AddressChanged, Reachability
from discoagent.core.effects import ReportedDown
from discoagent.endpoints import Endpoint
from discoagent.system import network
from tests.agent.harness import Cluster, wait_until
from tests.agent.virtual_clock import VirtualClock
from tests.core import cluster as core
from tests.core.vocabulary import B, C, record
from tests.mesh.peers import needs_ipv6

QUICK = {
    "timing.heartbeat_interval": "200ms",
    "timing.suspect_after": "1s",
    "timing.down_after": "2500ms",
    "timing.restart_grace": "3s",
}
NEW = [AddressChanged("10.0.0.9", frozenset("bc"))]


@pytest.mark.parametrize(
    ("bind", "advertise", "address", "changes"),
    [
        ("0.0.0.0", None, "10.0.0.9", NEW),
        ("0.0.0.0", None, "10.0.0.5", []),
        ("0.0.0.0", None, "127.0.0.1", []),
        ("0.0.0.0", "10.0.0.5:7800", "10.0.0.9", []),
        ("10.0.0.5", None, "10.0.0.9", []),
    ],
    ids=["changed", "same", "no network", "advertise", "bind"],
)
def test_peers_that_have_this_node_down(
    monkeypatch: pytest.MonkeyPatch,
    bind: str,
    advertise: str | None,
    address: str,
    changes: list[AddressChanged],
) -> None:
    """They are shown for a while; an address that the agent chose by itself is looked up again."""

    async def found(*_: object) -> Endpoint:
        return Endpoint(address, 7800)

    monkeypatch.setattr(network, "advertised", found)

    async def story() -> None:
        cluster, seen = core.Cluster(), list[AddressChanged]()
        cluster.bare("a", record=record("10.0.0.5:7800"))
        async with asyncio.TaskGroup() as tasks:

            def spawn(work: Coroutine[Any, Any, None]) -> None:
                tasks.create_task(work)

            reachability = Reachability(
                driver=Driver(cluster.running["a"], VirtualClock(lambda: cluster.now)),
                bound=Endpoint(bind, 7800),
                seeds=lambda: (),
                former={},
                moved_for=(),
                advertise=advertise,
                spawn=spawn,
                changed=seen.append,
            )
            for peer in (C, B):
                reachability.reported(ReportedDown(peer, "10.0.0.5:7800"))

        assert seen == changes
        assert reachability.reported_by == ["b", "c"]
        cluster.now += REPORT_LIFE + 1
        assert reachability.reported_by == []

    asyncio.run(story())


@needs_ipv6
@pytest.mark.soak  # ten seconds, nearly all of them of silence
def test_an_agent_goes_on_at_its_new_address() -> None:
    """Its entries come with it, and no peer reports it as down any more."""
    with Cluster("b", settings=QUICK) as cluster:
        moving = cluster.start(
            "a", program="tests.agent.programs.moving", bind="0.0.0.0:0", arguments=["--insecure"]
        )
        with moving.raw() as raw:
            raw.register("db", lifetime=["static"])
        change = "address has changed from ::1 to 127.0.0.1"
        wait_until(lambda: any(change in line for line in moving.lines), 30)
        assert any("node b considers this node down" in line for line in moving.lines)
        with cluster["b"].raw() as raw:
            wait_until(lambda: [it.service for it in raw.list()] == ["db"])

        status = moving.status()
        assert status["advertise"].startswith("127.0.0.1:")
        assert status["reported_down_by"] == []

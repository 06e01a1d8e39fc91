"""An agent whose peers report that they do not reach it."""

import asyncio
from collections.abc import Coroutine
from typing import Any

import pytest

from discoagent.agent.driver import Driver
from discoagent.agent.lifecycle import AddressChanged
from discoagent.agent.peers.own_address import OwnAddress
from discoagent.agent.peers.reachability import REPORT_LIFE, Reachability
from discoagent.config.config import Config
from discoagent.core.effects import ReportedDown
from discoagent.system import network
from tests.agent.virtual_clock import VirtualClock
from tests.core import cluster as core
from tests.core.vocabulary import B, C, record

NEW = [AddressChanged()]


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
async def test_peers_that_have_this_node_down(
    monkeypatch: pytest.MonkeyPatch,
    bind: str,
    advertise: str | None,
    address: str,
    changes: list[AddressChanged],
) -> None:
    """They are shown for a while; an address that the agent chose by itself is looked up again."""

    routes = ["10.0.0.5"]
    monkeypatch.setattr(network, "usual_source", lambda **_: routes[-1])
    monkeypatch.setattr(network, "lacks", lambda host: host != routes[-1])
    config = Config(node="a", bind=f"{bind}:7800", advertise=advertise)

    cluster, seen = core.Cluster(), list[AddressChanged]()
    cluster.bare("a", record=record("10.0.0.5:7800"))
    own = OwnAddress(lambda: config, lambda: cluster.now)
    await own.choose_first({})
    routes.append(address)
    async with asyncio.TaskGroup() as tasks:

        def spawn(work: Coroutine[Any, Any, None]) -> None:
            tasks.create_task(work)

        reachability = Reachability(
            driver=Driver(cluster.running["a"], VirtualClock(lambda: cluster.now)),
            address=own,
            former={},
            advertise=advertise,
            spawn=spawn,
            changed=seen.append,
        )
        for peer in (C, B):
            reachability.reported(ReportedDown(peer, "10.0.0.5:7800"))

    assert seen == changes
    assert own.choice.host == (address if changes else "10.0.0.5")
    assert reachability.reported_by == ["b", "c"]
    cluster.now += REPORT_LIFE + 1
    assert reachability.reported_by == []

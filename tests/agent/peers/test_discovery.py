"""When an agent is ready, when it is alone, and when it has caught up after a restart."""

import asyncio
import socket
from collections.abc import Callable, Mapping

import pytest

from discoagent.agent.driver import Driver
from discoagent.agent.local_api.operations import JoinCall
from discoagent.agent.local_api.replies import Readiness
from discoagent.agent.peers import discovery as module
from discoagent.agent.peers.discovery import Discovery
from discoagent.core.messages import Hello
from discoagent.core.timing import Timing
from discoagent.store.rows import KnownPeer
from tests.agent.virtual_clock import VirtualClock
from tests.core.cluster import Cluster
from tests.core.vocabulary import UPDATED
from tests.loop_time import skip

FORMER = [KnownPeer("127.0.0.1:1", "b", 7), KnownPeer("127.0.0.1:2", "c", 7)]
LONG_GONE = KnownPeer("127.0.0.1:3", "z", 6)


def finding_of(
    cluster: Cluster,
    caught_up: Callable[[], None],
    round_trips: Callable[[], Mapping[str, float]] = dict,
    accepted: Callable[[str], bool] = lambda _: False,
) -> Discovery:
    """Let node `a` search for its former peers; its messages to them are dropped."""
    a = cluster.running["a"]
    return Discovery(
        loop=asyncio.get_running_loop(),
        driver=Driver(a, VirtualClock(lambda: cluster.now)),
        readiness=Readiness(asyncio.get_running_loop()),
        former_peers=[*FORMER, LONG_GONE],
        ready_log_line="ready",
        on_caught_up=caught_up,
        get_round_trips=round_trips,
        has_accepted_connection=accepted,
    )


async def test_once_all_former_peers_are_present_and_settled() -> None:
    cluster, told = Cluster(), list[bool]()
    cluster.start("a")
    finding = finding_of(cluster, lambda: told.append(True))
    finding.set_seeds(())
    searching = asyncio.ensure_future(finding.run())
    await asyncio.sleep(0)
    cluster.start("b", "a")
    finding.update_readiness()
    assert (finding.readiness.ready, told) == (True, [])

    cluster.start("c", "a", settled=False)
    finding.update_readiness()
    assert told == []

    cluster.run("c", cluster.running["c"].settle(UPDATED, cluster.now))
    finding.update_readiness()
    finding.update_readiness()
    assert told == [True]
    searching.cancel()
    finding.close()


async def test_an_absent_peer_is_not_awaited_forever(monkeypatch: pytest.MonkeyPatch) -> None:
    timing = Timing()
    monkeypatch.setattr(module, "START_MARGIN", -timing.down_after)

    cluster, told = Cluster(timing), asyncio.Event()
    cluster.start("a")
    finding = finding_of(cluster, told.set)
    searching = asyncio.ensure_future(finding.run())

    await asyncio.wait_for(told.wait(), 10)
    searching.cancel()
    finding.close()


def test_a_present_peer_that_is_not_settled_is_awaited(monkeypatch: pytest.MonkeyPatch) -> None:
    """Longer than silent peers: its entries are on the way."""
    timing = Timing()
    monkeypatch.setattr(module, "START_MARGIN", -timing.down_after)  # all patience is over at once
    monkeypatch.setattr(module, "RECHECK_INTERVAL", 0.001)

    async def story() -> None:
        cluster, told = Cluster(timing), asyncio.Event()
        cluster.start("a")
        cluster.start("b", "a")
        cluster.start("c", "a", settled=False)
        finding = finding_of(cluster, told.set)
        looks = 0
        lose = finding._on_catch_up_timeout

        def counted(grace: float) -> None:
            nonlocal looks
            looks += 1
            if looks == 5:
                assert not told.is_set()
                cluster.run("c", cluster.running["c"].settle(UPDATED, cluster.now))
            lose(grace)

        monkeypatch.setattr(finding, "_on_catch_up_timeout", counted)
        searching = asyncio.ensure_future(finding.run())
        await asyncio.wait_for(told.wait(), 10)
        searching.cancel()
        finding.close()

        assert looks == 5

    asyncio.run(story())


async def test_a_first_sync_that_outlasts_all_patience(monkeypatch: pytest.MonkeyPatch) -> None:
    """The agent still becomes ready. The driver calls `update_readiness` until it returns True."""
    timing = Timing()
    monkeypatch.setattr(module, "START_MARGIN", -timing.down_after)

    cluster, told = Cluster(timing), asyncio.Event()
    cluster.start("a")
    finding = finding_of(cluster, told.set)
    finding.set_seeds(())
    searching = asyncio.ensure_future(finding.run())
    await asyncio.wait_for(told.wait(), 10)
    assert not finding.update_readiness()

    cluster.start("b", "a")
    assert finding.update_readiness()
    assert finding.readiness.ready
    searching.cancel()
    finding.close()


@pytest.mark.parametrize("greeted_late", [False, True])
async def test_an_agent_whose_hello_was_lost_is_not_alone_while_a_peer_is_present(
    monkeypatch, caplog, greeted_late
):
    """Two hosts that find each other may both begin anew with another address at that moment."""
    monkeypatch.setattr(module, "ALONE_AFTER", 0)
    cluster = Cluster(lose=lambda by, _, message: by == "a" and isinstance(message, Hello))

    cluster.start("a")
    finding, ready = finding_of(cluster, lambda: None), asyncio.Event()
    finding.set_seeds(())
    finding.readiness.wait(10_000, ready.set)
    if not greeted_late:
        cluster.start("b", "a")
    searching = asyncio.ensure_future(finding.run())
    await ready.wait()
    assert (finding.readiness.ready, finding.readiness.alone) == (True, greeted_late)
    assert ("serving alone" in caplog.text) == greeted_late

    if greeted_late:
        cluster.start("b", "a")
        finding.on_peer_state_changed()
        assert not finding.readiness.alone
    cluster.kill("b")  # as behind a firewall that only lets the peer connect
    cluster.wait(2 * cluster.timing.down_after)
    finding.on_peer_state_changed()
    assert finding.readiness.alone
    searching.cancel()
    finding.close()


@pytest.mark.parametrize(("round_trip", "seconds"), [(0.000_1, 2), (0.6, 8), (60, 16)])
def test_the_wait_for_a_welcome_grows_with_the_round_trip(caplog, round_trip, seconds):
    async def story():
        cluster = Cluster()
        cluster.start("a")
        round_trips = {FORMER[0].endpoint: 0.0, FORMER[1].endpoint: round_trip}
        finding = finding_of(cluster, lambda: None, lambda: round_trips)
        finding.set_seeds(())
        searching = asyncio.ensure_future(finding.run())
        await asyncio.sleep(0)
        if extension := seconds - module.ALONE_AFTER:
            await skip(module.ALONE_AFTER)
            await skip(extension / 2)
            assert not finding.readiness.ready
        await skip(seconds)
        await skip(0.01)

        assert finding.readiness.alone
        assert f"no peer was reached in {seconds} s" in caplog.text
        searching.cancel()
        finding.close()

    asyncio.run(story())


async def test_a_join_that_times_out_names_a_long_round_trip():
    cluster, outcomes = Cluster(), []
    cluster.start("a")
    with socket.create_server(("127.0.0.1", 0)) as mute:
        endpoint = f"127.0.0.1:{mute.getsockname()[1]}"
        finding = finding_of(cluster, lambda: None, lambda: {endpoint: 0.6})
        await finding.join(JoinCall(addresses=(endpoint,), wait_ms=10), outcomes.extend)

    assert outcomes[0].error.endswith("a round trip takes 600 ms, so use a longer timeout")


@pytest.mark.parametrize(
    ("accepting", "suspect_after", "seconds"),
    [(FORMER[1], 2, 6), (FORMER[1], 30, 34), (LONG_GONE, 30, 2)],
)
def test_a_former_peer_gets_the_time_to_give_up_our_former_address(
    caplog, accepting, suspect_after, seconds
):
    async def story():
        cluster = Cluster(Timing(suspect_after=suspect_after, down_after=40, restart_grace=60))
        cluster.start("a")
        finding = finding_of(cluster, lambda: None, accepted=accepting.endpoint.__eq__)
        finding.set_seeds(())
        searching = asyncio.ensure_future(finding.run())
        await asyncio.sleep(0)
        for _ in range(2):
            await skip(seconds)

        assert finding.readiness.alone
        assert f"no peer was reached in {seconds} s" in caplog.text
        searching.cancel()
        finding.close()

    asyncio.run(story())

"""An agent whose deltas and heartbeats are lost: its peers detect the gap and fetch it."""

import signal
from collections.abc import Iterator

import pytest

from tests.agent.harness import Cluster, Raw
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

FAST = {
    "timing.heartbeat_interval": "200ms",
    "timing.suspect_after": "500ms",
    "timing.down_after": "1800ms",
    "timing.restart_grace": "5s",
}
LOST = 20
PROBES = 6  # one every half a second: longer than a silent peer is given


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """Three agents; what `a` pushes and beats can be made to be lost."""
    running = Cluster("b", "c", settings=FAST)
    with running:
        running.start("a", program="tests.agent.programs.lossy")
        running.wait_acquainted()
        yield running


def lose(cluster: Cluster) -> None:
    """Lose all further deltas and heartbeats of `a`."""
    cluster["a"].process.send_signal(signal.SIGUSR1)
    cluster["a"].logged("losing")


def end_loss(cluster: Cluster) -> None:
    """From now on everything does."""
    cluster["a"].process.send_signal(signal.SIGUSR2)
    cluster["a"].logged("sound again")


def received(asker: Raw, kind: str) -> int:
    """Return how many messages of this kind an agent has had from its peers."""
    counters: dict[str, int] = asker.ask("status")["counters"]
    return counters.get(f"received.{kind}", 0)


def sync_requests(asker: Raw) -> int:
    """Wait until the peers have all changes of an agent; return how often they had to ask."""
    assert not asker.ask("seen", wait_ms=round(DEADLINE * 1000))["missing"]
    return received(asker, "SyncRequest")


def names(asker: Raw) -> set[str]:
    """Return the services that an agent lists."""
    return {instance.service for instance in asker.list()}


def test_the_next_delta_shows_the_gap(cluster: Cluster) -> None:
    """It waits, the missing steps are fetched, and each change is one event, in order."""
    with cluster["a"].raw() as a, cluster["b"].raw() as b, cluster["c"].raw() as c:
        events = [b.watch(), c.watch()]
        for watched in events:
            watched.present()
        before = sync_requests(a)
        lose(cluster)
        for number in range(LOST):
            a.register(f"s{number:02}")
        end_loss(cluster)
        a.register("t")
        for watched in events:
            seen = [next(watched) for _ in range(LOST + 1)]
            assert {event.kind for event in seen} == {"added"}
            found = [event.instance.service for event in seen if event.instance]
            assert found == [*(f"s{number:02}" for number in range(LOST)), "t"]
        assert sync_requests(a) > before


def test_a_heartbeat_shows_a_lost_delta(cluster: Cluster) -> None:
    """The last change before a quiet time is lost: the owner's clock shows it."""
    with cluster["a"].raw() as a, cluster["b"].raw() as b, cluster["c"].raw() as c:
        a.register("kept", id="kept")
        wait_until(lambda: names(b) == names(c) == {"kept"})
        before = sync_requests(a)
        lose(cluster)
        a.ask("deregister", id="kept")
        a.register("new")
        end_loss(cluster)
        wait_until(lambda: names(b) == names(c) == {"new"})
        assert sync_requests(a) > before


@pytest.mark.release_only
def test_without_any_heartbeat(cluster: Cluster) -> None:
    """Its peers get answers to their questions, so the silent node is not taken for dead, and its
    changes arrive.
    """
    with cluster["a"].raw() as a, cluster["b"].raw() as b:
        events = b.watch()
        events.present()
        a.register("before")
        assert next(events).kind == "added"
        lose(cluster)
        before = received(b, "ProbeReply")
        wait_until(lambda: received(b, "ProbeReply") >= before + PROBES)
        a.register("unheard")
        change = next(events)
        assert (change.kind, change.instance and change.instance.service) == ("added", "unheard")
        end_loss(cluster)
        a.register("heard")
        assert next(events).kind == "added"

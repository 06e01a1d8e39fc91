"""All agents end at once, and some start again long after the first: their services live on."""

import contextlib
import time
from collections.abc import Iterator

import pytest

from discoagent.client import Disco
from tests.agent.harness import Cluster
from tests.agent.restarting import NODES, Witness, mark, told
from tests.waiting import DEADLINE

pytestmark = pytest.mark.thorough

TIMING = {"heartbeat_interval": "200ms", "suspect_after": "500ms", "down_after": "1800ms"}
PATIENCE = 4.0  # seconds for which an agent that starts waits for former peers that are silent
GRACE, LONG_GRACE = 6.0, 14.0


@contextlib.contextmanager
def three(grace: float) -> Iterator[Cluster]:
    """Run three agents with short times."""
    timing = {**TIMING, "restart_grace": f"{grace}s"}
    settings = {f"timing.{key}": value for key, value in timing.items()}
    with Cluster(*NODES, settings=settings) as running:
        yield running


def end_all(cluster: Cluster) -> None:
    """Stop the first agent, so that it has stored its peers, and kill the rest."""
    cluster["a"].stop()
    for node in ("b", "c"):
        cluster[node].kill()


@pytest.mark.release_only
def test_late_agents_are_no_event() -> None:
    """Their hosts refuse, so they live; a watcher at the first to start sees nothing."""
    with (
        three(LONG_GRACE) as cluster,
        Disco(cluster["b"].socket, timeout=DEADLINE) as disco,
        Witness(cluster["a"].socket) as seen,
    ):
        disco.register("web", id="web")
        seen.until("added", "web")
        seen.events.clear()
        end_all(cluster)

        cluster.start("a")
        time.sleep(PATIENCE + 1)
        cluster.start("b")
        cluster.start("c")
        cluster.wait_acquainted()
        mark(cluster, "b", "over")

        assert told(seen.until("added", "over")) == []


@pytest.mark.release_only
def test_a_late_agent_is_awaited_over_a_second_restart() -> None:
    """The first agent stores it among its last peers, although it has met only the other one."""
    with (
        three(LONG_GRACE) as cluster,
        Disco(cluster["c"].socket, timeout=DEADLINE) as disco,
        Witness(cluster["a"].socket) as seen,
    ):
        disco.register("web", id="web", static=True)
        seen.until("added", "web")
        seen.events.clear()
        end_all(cluster)
        cluster.start("a")
        cluster.start("b")
        mark(cluster, "b", "first")
        seen.until("added", "first")

        cluster["a"].stop()
        cluster.start("a")
        for name in ("second", "third"):  # the watch has been resumed before the last one
            mark(cluster, "b", name)
            seen.until("added", name)

        assert {event.kind for event in seen.events} == {"added"}


@pytest.mark.release_only
def test_agents_that_never_start_are_awaited_no_longer_than_the_grace() -> None:
    """Their entries are removed with an unknown cause."""
    with (
        three(GRACE) as cluster,
        Disco(cluster["b"].socket, timeout=DEADLINE) as disco,
        Witness(cluster["a"].socket) as seen,
    ):
        disco.register("web", id="web", static=True)
        seen.until("added", "web")
        end_all(cluster)

        begin = time.monotonic()
        cluster.start("a")
        seen.until("removed", "web")

        assert time.monotonic() - begin > GRACE
        assert told(seen.events)[-1] == ("removed", "web", "unknown")

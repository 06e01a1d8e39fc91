"""Agents of a test's own, because the headline speaks of the whole cluster."""

from collections.abc import Iterator

import pytest

from discoagent import Disco
from tests.agent.harness import STEADY, Cluster
from tests.waiting import DEADLINE


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """Return a cluster of the node `a`, whose agent is that of the page."""
    with Cluster("a", settings=STEADY, program="tests.doors.dashboard.early_checkpoint") as cluster:
        yield cluster


@pytest.fixture
def a(cluster: Cluster) -> Iterator[Disco]:
    """Return a client on the node `a`."""
    with Disco(cluster["a"].socket, timeout=DEADLINE) as disco:
        yield disco


@pytest.fixture
def b(cluster: Cluster) -> Iterator[Disco]:
    """Add the node `b`, and return a client on it."""
    cluster.start("b")
    cluster.wait_acquainted()
    with Disco(cluster["b"].socket, timeout=DEADLINE) as disco:
        yield disco

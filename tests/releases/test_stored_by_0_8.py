"""Tokens of 0.8.0, which stores each presence change."""

import pytest

from tests.agent.busy import (
    VISITS,
    restart,
    visit,
    watch_topic,
)
from tests.agent.harness import Cluster
from tests.agent.restarting import NO_CLIENT_AWAITED
from tests.releases.known import RELEASES

pytestmark = pytest.mark.releases


@pytest.fixture
def earlier(code_of):
    return code_of(next(it for it in RELEASES if it.version == "0.8.0"))


def test_its_token_resumes_exactly_after_the_upgrade(earlier):
    with Cluster(settings=NO_CLIENT_AWAITED) as cluster:
        _, token = watch_topic(cluster.start("a", tree=earlier.root))
        for _ in range(3):
            visit(cluster["a"])
            restart(cluster, "a")
        assert watch_topic(cluster["a"], token=token)[0] == 3 * VISITS

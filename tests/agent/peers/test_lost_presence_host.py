"""The removal of a lost host's metas, as the clients of a real agent see it."""

from itertools import islice

import pytest

from discoagent.client import Disco
from discoagent.core.index import REMOVAL_SLICE
from tests.agent.harness import Cluster
from tests.waiting import DEADLINE

pytestmark = pytest.mark.thorough

METAS = 3 * REMOVAL_SLICE


def test_a_token_from_between_two_slices_resumes_exactly() -> None:
    with Cluster("a", "b") as cluster, Disco(cluster["a"].socket, timeout=DEADLINE) as disco:
        with cluster["b"].raw() as owner, disco.watch_presence(timeout=DEADLINE) as watch:
            for number in range(METAS):
                owner.ask("track", topic="lobby", key=str(number))
            list(islice(watch, METAS + 1))  # with `synced`
            owner.ask("leave")
            removals = list(islice(watch, METAS))

        assert {(it.kind, it.cause) for it in removals} == {("removed", "node-left")}
        assert disco.presence("lobby") == {}
        token, missed = removals[REMOVAL_SLICE - 1].token, removals[REMOVAL_SLICE:]
        with disco.watch_presence(from_token=token, timeout=DEADLINE) as watch:
            *resumed, last = islice(watch, len(missed) + 1)
        assert [(it.kind, it.key) for it in resumed] == [(it.kind, it.key) for it in missed]
        assert last.kind == "synced"

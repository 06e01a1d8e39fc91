"""An agent of 0.9.0 can neither look up a key nor count one topic, so the client filters."""

import pytest

from discoagent import Disco
from tests.releases.known import RELEASES
from tests.releases.running import TODAY, Site
from tests.waiting import DEADLINE

pytestmark = pytest.mark.releases


def test_the_results_are_the_same_after_a_rollback(code_of):
    release = next(it for it in RELEASES if it.version == "0.9.0")
    with Site() as site:
        host = site.host("a").start(TODAY)
        with Disco(host.socket, timeout=DEADLINE) as disco:
            alice = disco.track("room", "alice")
            disco.track("room", "bob")
            disco.track("hall", "alice")

            def results():
                found = [disco.presence("room", key=it) for it in ("alice", "carol")]
                return [*found, disco.topics("room", "empty")]

            expected = [{"alice": [alice.meta]}, {}, [{"topic": "room", "keys": 2, "metas": 2}]]
            assert results() == expected
            host.stop()
            host.start(code_of(release))

            assert results() == expected
            assert disco.status()["metas"] is None
            assert "presence_metas" not in disco.metrics()

"""An event log from which only the events of metas were dropped."""

import pytest

from discoagent import Disco
from discoagent.model.presence import Tracked
from discoagent.store.rows import EVENTS_LEAST
from tests.agent.harness import Raw
from tests.releases.known import UP_TO_0_2
from tests.releases.running import TODAY, Site
from tests.soak import in_soak
from tests.waiting import DEADLINE

pytestmark = pytest.mark.releases


def come_and_go(socket, users):
    """Track and untrack in batches: on a busy machine each round trip waits for a time slice."""
    with Raw(socket) as asker:
        for first in range(0, users, 100):
            for number in range(first, first + 100):
                asker.send("track", topic="room", key=f"user-{number}")
            for meta in [Tracked.from_row(asker.receive()[2]["row"]) for _ in range(100)]:
                asker.send("untrack", topic="room", id=meta.ref)
            assert {asker.receive()[1] for _ in range(100)} == {0}


@pytest.mark.parametrize("release", [in_soak(UP_TO_0_2[1]), UP_TO_0_2[2]], ids=str)
def test_a_rollback_and_the_next_upgrade(code_of, release):
    with Site() as site:
        with (site.directory / "agent.toml").open("a") as config:
            config.write(f"[history]\nrows = {EVENTS_LEAST}\n")
        host = site.host("a").start(TODAY)
        with Disco(host.socket, timeout=DEADLINE) as disco:
            disco.register("kept", static=True)
            disco.register("svc", port=80).close()
            with disco.watch_presence("room") as watch:
                token = next(watch).token
        come_and_go(host.socket, 2 * EVENTS_LEAST)
        host.stop()

        assert "svc/svc-80@a" in TODAY.discoctl(host.start(TODAY), "why", "svc")
        with Disco(host.socket) as disco, disco.watch_presence("room", from_token=token) as watch:
            assert next(watch).kind == "reset"
        host.stop()

        for code in code_of(release), TODAY:
            host.start(code)
            assert host.names() == {"kept/kept@a"}
            assert "kept" in code.discoctl(host, "at", "-0s", "list")
            assert "svc/svc-80@a" in code.discoctl(host, "history")
            host.stop()
            assert not list(host.state.glob("*broken*"))

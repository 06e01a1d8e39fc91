"""Many metas leave at once: the work of their watcher, and the causes that it sees."""

import subprocess
import sys
from collections import Counter
from itertools import islice

import pytest

from discoagent.api.token import Vector, write
from discoagent.client import Disco
from discoagent.client.watching.view import WatchView
from discoagent.model.presence import TopicEvent
from tests.client.specimens import CAUGHT_UP, SYNCED, added, meta_row, reset
from tests.waiting import DEADLINE

pytestmark = pytest.mark.thorough


def lines_to_remove(count):
    """Return how many lines run until so many missing metas are removed."""
    view = WatchView(TopicEvent.from_row)
    synced = [*SYNCED[:6], write(1, None, Vector({"a": (1, 1)})), None]
    view.receive([*(added(meta_row(name=str(n))) for n in range(count)), synced], 0.0)
    lines = 0

    def trace(*_):
        nonlocal lines
        lines += 1
        return trace

    former = sys.gettrace()
    sys.settrace(trace)
    try:
        events = view.receive([reset(), synced, CAUGHT_UP], 1.0)
    finally:
        sys.settrace(former)
    assert len(events) == count
    assert events[-2].token != events[-1].token == synced[6]
    return lines


def test_removing_missing_metas_takes_linear_work():
    assert lines_to_remove(1_000) < 11 * lines_to_remove(100)


@pytest.mark.release_only
def test_the_metas_of_a_killed_process_have_their_cause(agent):
    waits = [sys.executable, "-c", "input()"]
    with subprocess.Popen(waits, stdin=subprocess.PIPE) as owner, agent.raw() as asker:
        for number in range(20_000):
            asker.send("track", topic="room", key=str(number), lifetime=["process", owner.pid])
        assert all(asker.receive()[1] == 0 for _ in range(20_000))
        with Disco(agent.socket) as disco, disco.watch_presence(timeout=2 * DEADLINE) as watch:
            assert list(islice(watch, 20_001))[-1].kind == "synced"
            owner.kill()
            causes = Counter(event.cause.partition(":")[0] for event in islice(watch, 20_000))
    assert causes == {"exit": 20_000}

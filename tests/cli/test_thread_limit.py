"""`discoctl` at the limit of tasks, which its own command may have used up."""

import json
import signal
import sys

import pytest

from discoagent.errors import DiscoError
from tests.cli import ctl
from tests.cli.ctl import ANSWER_SECONDS, line, started

pytestmark = pytest.mark.thorough

# Root is exempt from RLIMIT_NPROC, so the failure is injected.
LIMITED = """
import os, runpy, threading

def start(thread, start=threading.Thread.start):
    if os.path.exists({full!r}):
        raise RuntimeError("can't start new thread")
    start(thread)

threading.Thread.start = start
runpy.run_module("discoagent.cli", run_name="__main__")
"""


@pytest.fixture
def reach_limit(tmp_path, monkeypatch):
    """Return a function after which `discoctl` can start no thread."""
    full = tmp_path / "full"
    monkeypatch.setattr(ctl, "ARGV", (sys.executable, "-c", LIMITED.format(full=str(full))))
    return full.touch


def test_a_drain_needs_no_thread(disco, reach_limit):
    with started("run", "web", "--drain", "10m", "--", "sleep", "600") as wrapper:
        disco.wait("web", timeout=ANSWER_SECONDS)
        with disco.watch("web", timeout=ANSWER_SECONDS) as events:
            assert [next(events).kind, next(events).kind] == ["added", "synced"]
            reach_limit()
            wrapper.send_signal(signal.SIGTERM)
            assert next(events).cause == "drained"
            wrapper.send_signal(signal.SIGTERM)
            assert wrapper.wait(ANSWER_SECONDS) == 128 + signal.SIGTERM


def test_a_command_that_cannot_be_registered_is_stopped(disco, reach_limit):
    reach_limit()
    answer = ctl.ctl("run", "web", "--", "sleep", "600")
    assert answer.code == DiscoError.code
    assert "the limit of tasks is reached" in answer.err
    assert disco.list("web", all=True) == []


def test_a_watch_needs_no_thread(disco, reach_limit):
    reach_limit()
    with started("watch", "web", "-o", "json") as watch:
        assert json.loads(line(watch))["kind"] == "synced"
        disco.register("web", port=80, ttl="1h")
        assert json.loads(line(watch))["kind"] == "added"

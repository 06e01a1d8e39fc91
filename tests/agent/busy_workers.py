"""Workers of Django Channels on an agent that holds presence changes back."""

from tests.adapters.channels.layers import Program
from tests.agent.busy import hold_join, users
from tests.waiting import wait_until

READERS = "channels:program:readers"


def replace_workers(cluster, environ=None):
    """Run one worker after another at `a` of a `batching_cluster`; each must get all its jobs."""
    for first in (0, 10):
        with Program(cluster["a"], environ) as worker, Program(cluster["b"], environ) as sender:
            hold_join(cluster)
            worker.ask("view", "jobs", -1)
            wait_until(lambda: users(cluster["b"], READERS))
            sender.ask("send", "jobs", first, first + 10)
            assert worker.ask("receive", "jobs", 10) == [*range(first, first + 10)]
            hold_join(cluster)
            worker.process.stdin.close()
            assert worker.code() == 0
        wait_until(lambda: not users(cluster["b"], READERS))

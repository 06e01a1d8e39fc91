"""A worker of the previous release takes the jobs of a worker that closes its layer."""

import pytest

from discoagent import Disco
from tests.adapters.channels.layers import Program
from tests.releases.known import PREVIOUS
from tests.releases.running import TODAY, Site
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.releases


def test_it_takes_the_unread_jobs(code_of):
    earlier = code_of(PREVIOUS)
    with Site() as site:
        a, b = site.cluster(earlier, TODAY)
        old = site.enter_context(Program(a, earlier.environment))
        new = site.enter_context(Program(b))
        new.ask("view", "jobs", -1)
        new.ask("send", "jobs", 0, 10)
        assert old.ask("receive", "jobs", 1) == [0]  # by a handover; it is a reader now
        with Disco(b.socket, timeout=DEADLINE) as disco:
            wait_until(lambda: len(disco.tracked("channels:program:readers")) == 2)

        new.ask("close")

        assert old.ask("receive", "jobs", 9) == [*range(1, 10)]

"""One error text is an interface: clients read the owner's pid out of `Conflict`.

By it a worker of an old gunicorn master finds the new master. Applications keep their client
when the agent is upgraded, so this part of the text must stay.
"""

import os
import re

from discoagent.errors import Conflict
from tests.agent.harness import scratch_directory, start_agent

OWNER = re.compile(r"is registered by uid \d+ \(pid (\d+),")


def test_clients_find_the_owner_in_a_conflict():
    with scratch_directory() as directory, start_agent(directory) as agent, agent.raw() as raw:
        raw.register("web", port=80, lifetime=["process", agent.pid])

        error = raw.refusal("register", service="web", port=80, lifetime=["process", os.getpid()])

    assert isinstance(error, Conflict)
    assert OWNER.findall(error.message) == [str(agent.pid)]

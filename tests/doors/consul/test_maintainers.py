"""The door as a user of its own: it needs no more than `maintainers` for the node's health."""

import pytest

from tests.agent.harness import scratch_directory, start_agent
from tests.doors.door import HttpDoor
from tests.doors.unprivileged import DOOR

pytestmark = pytest.mark.root


@pytest.mark.parametrize("permitted", [True, False])
def test_root_takes_the_node_out(permitted):
    settings = {"socket_mode": "0666", "policy.maintainers": str(DOOR if permitted else DOOR + 1)}
    with (
        scratch_directory() as directory,
        start_agent(directory, settings=settings) as agent,
        HttpDoor(agent.socket, module="tests.doors.unprivileged") as door,
        agent.raw() as raw,
    ):
        raw.register("web")
        for path, body, state in (
            ("maintenance?enable=true", None, "maint"),
            ("check/register", {"Name": "disk", "TTL": "1h"}, "maint"),
            ("maintenance?enable=false", None, "critical"),
            ("check/pass/disk", None, "passing"),
        )[: 4 if permitted else 2]:
            answer = door.ask(f"/v1/agent/{path}", "PUT", body)
            if permitted:
                assert (answer.status, raw.list()[0].state) == (200, state)
            else:
                assert (answer.status, b"`maintainers` in [policy]" in answer.body) == (403, True)

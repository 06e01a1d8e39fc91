"""The door as a user of its own: it needs no more than `maintainers` for the node's health."""

import pytest

from discoagent.errors import Refused
from tests.agent.harness import scratch_directory, start_agent
from tests.agent.users import STRANGER, as_user, asked
from tests.doors.door import HttpDoor, ask
from tests.doors.unprivileged import DOOR

pytestmark = [pytest.mark.thorough, pytest.mark.root]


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


@pytest.mark.parametrize("permitted", [True, False])
def test_only_root_takes_out_the_instance_of_a_file(permitted):
    settings = {"socket_mode": "0666", "policy.maintainers": str(DOOR if permitted else DOOR + 1)}
    maintenance = "/v1/agent/service/maintenance/shop?enable="
    with scratch_directory() as directory:
        (services := directory / "services.d").mkdir()
        (config := directory / "agent.toml").touch()
        (services / "shop.toml").write_text('[[service]]\nname = "shop"\nid = "shop"\n')
        with (
            start_agent(directory, settings=settings, arguments=["--config", str(config)]) as agent,
            HttpDoor(agent.socket, module="tests.doors.unprivileged") as door,
            agent.raw() as raw,
        ):
            for enable, state in (("true", "maint"), ("false", "passing")):
                path = maintenance + enable
                assert as_user(STRANGER, lambda it=path: ask(door.port, it, "PUT").status) == 403
                outcome = door.ask(path, "PUT").status, raw.list()[0].state
                assert outcome == ((200, state) if permitted else (403, "passing"))
            assert asked(agent, DOOR, "update", id="shop", port=81) == Refused.code
            assert asked(agent, DOOR, "deregister", id="shop") == Refused.code

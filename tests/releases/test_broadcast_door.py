"""The routes for broadcasts of today's HTTP door, beside an agent that has none."""

import pytest

from tests.doors.door import ask
from tests.releases.known import RELEASES
from tests.releases.running import TODAY, Site

pytestmark = pytest.mark.releases

(V0_4,) = (it for it in RELEASES if it.version == "0.4.0")


def test_the_door_says_that_the_agent_is_too_old(code_of):
    with Site() as site:
        port = site.host("a").start(code_of(V0_4)).door(TODAY, "discoagent-http")

        for found in (
            ask(port, "/v1/broadcast", "POST", {"topic": "cache", "event": "flush"}),
            ask(port, "/v1/listen?topic=cache"),
        ):
            assert (found.status, found.json["error"]["kind"]) == (400, "old-agent")
            assert "upgrade it to 0.5.0" in found.json["error"]["message"]

"""Today's `discoctl broadcast` and `listen` with an agent of 0.4.0, which has no messages."""

import pytest

from tests.cli.ctl import ctl
from tests.releases.known import RELEASES
from tests.releases.running import Site

pytestmark = pytest.mark.releases


@pytest.mark.parametrize("release", [it for it in RELEASES if it.version == "0.4.0"], ids=str)
def test_the_agent_is_too_old(code_of, release):
    with Site() as site:
        host = site.host("a").start(code_of(release))
        for words in ("broadcast cache flush", "listen cache", "listen cache -- true"):
            answer = ctl("--socket", host.socket, "-o", "json", *words.split())

            assert (answer.code, answer.out, answer.error["kind"]) == (2, "", "old-agent")
            assert "0.5.0" in answer.error["message"]

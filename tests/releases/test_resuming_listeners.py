"""A restart of the listeners' agent, with 0.5.0 as its client, predecessor, successor or peer."""

import json
import signal

import pytest

from discoagent import Disco
from tests.agent.broadcast.test_resume import names, send
from tests.processes import Running
from tests.releases.known import RELEASES
from tests.releases.running import TODAY, Site

pytestmark = pytest.mark.releases


@pytest.fixture
def earlier(code_of):
    return code_of(next(it for it in RELEASES if it.version == "0.5.0"))


def test_todays_client_misses_a_restart_with_it_on_either_side(earlier):
    with Site() as site:
        sender, host = site.cluster(earlier, TODAY)
        host.ask("register", service="db", lifetime=["static"])
        with Disco(host.socket) as disco, disco.listen("t") as messages:
            for code, first in ((earlier, "agent-away"), (TODAY, "agent-away"), (TODAY, "during")):
                host.wait_caught_up()
                host.stop()
                send(sender, "during")
                host.start(code)
                assert next(names(messages)) == first
                send(sender, "after")
                assert "after" in names(messages)
                assert host.names() == {"db/db@b"}


def test_its_client_skips_the_pause_and_misses_the_restart(earlier):
    with Site() as site:
        host = site.host("a").start(TODAY)
        argv = [*earlier.command("discoctl"), "--socket", host.socket, "listen", "t"]
        listen = site.enter_context(Running(argv, earlier.environment))
        listen.line("listening on t")
        host.stop(signal.SIGTERM)
        host.start(TODAY)
        listen.line("agent-away")
        send(host, "after")
        listen.line('"after"')

        shown = [json.loads(it) for it in listen.lines if it.startswith("{")]
        assert [it["event"] or it["cause"] for it in shown] == ["agent-away", "after"]

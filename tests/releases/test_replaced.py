"""`run --drain` between today's code and the last release that has no argument `owner`."""

import signal

import pytest

from tests.agent.harness import Raw
from tests.processes import Running
from tests.releases.known import RELEASES
from tests.releases.running import TODAY, Site

pytestmark = pytest.mark.releases

(OF_0_7,) = (it for it in RELEASES if it.version == "0.7.0")


@pytest.mark.parametrize("earlier", ["agent", "discoctl"])
def test_run_drains(code_of, earlier):
    agent, client = (code_of(OF_0_7), TODAY) if earlier == "agent" else (TODAY, code_of(OF_0_7))
    with Site() as site:
        (host,) = site.cluster(agent)
        words = ["--socket", host.socket, "run", "web", "--replace", "--drain", "10m"]
        argv = [*client.command("discoctl"), *words, "--", "sleep", "600"]
        with Raw(host.socket) as raw:
            events = raw.watch("web")
            events.present()
            with Running(argv, client.environment) as run:
                assert next(events).kind == "added"
                run.signal(signal.SIGTERM)
                assert next(events).instance.state == "draining"
                run.signal(signal.SIGTERM)

                assert next(events).kind == "removed"
                assert run.code() == 128 + signal.SIGTERM
        assert not [it for it in run.lines if "not drained" in it]
        assert "refused" not in str(host.agent.lines)

"""Releases read the reasons of pending checks, from a peer and from the state directory."""

from dataclasses import replace

import pytest

from discoagent.model.check import REBOOTED, Check
from tests.releases.known import RELEASES
from tests.releases.running import TODAY, Site
from tests.soak import first_and_last
from tests.waiting import wait_until

pytestmark = pytest.mark.releases

HASTY = replace(TODAY, prelude="from discoagent.agent.health import state\nstate.GRACE = 0.2")
EXPLAINED = {
    "new": ("pending", "exit code 2", None),
    "rebooted": ("pending", REBOOTED, "exit code 2"),
}


def checks(application):
    instances = application("shown")["instances"].values()
    assert "s3cret" not in str(instances)
    keys = ("state", "reason", "reason_detail")
    return {it["id"]: tuple(map(it["checks"][0].get, keys)) for it in instances}


@pytest.mark.parametrize("release", first_and_last(RELEASES), ids=str)
def test_a_peer_a_library_and_a_rollback(code_of, release):
    code = code_of(release)
    with Site() as site:
        script = site.directory / "check"
        check = Check.exec(["sh", str(script)], "200ms", "20s").packed()

        def exit_with(number):
            script.with_name("next").write_text(f"echo s3cret; exit {number}")
            script.with_name("next").replace(script)

        def wait_for(**states):
            wait_until(lambda: {name: it[0] for name, it in checks(at_peer).items()} == states)

        peer, host = site.cluster(code, HASTY)
        at_peer = peer.application(code)
        exit_with(0)
        host.ask("register", service="rebooted", checks=[check], lifetime=["static"])
        wait_for(rebooted="passing")
        host.ask("leave")  # which voids the results, as a reboot does
        assert host.agent.code() == 0
        exit_with(2)
        host.start(HASTY, "--join", peer.bind)
        host.ask("register", service="new", checks=[check], lifetime=["static"])

        wait_until(lambda: checks(at_peer) == EXPLAINED)
        assert checks(host.application(code)) == EXPLAINED
        assert code.discoctl(peer, "list", "--all").count("pending") == 2
        assert peer.dropped() == {}
        if not release.rollback:
            return

        host.stop()
        host.start(code, "--join", peer.bind)
        assert checks(host.application(code)) == EXPLAINED
        if REBOOTED in (code.root / "discoagent/model/check.py").read_text():
            exit_with(1)  # it still knows which of them has passed before
            wait_for(new="pending", rebooted="warning")
        exit_with(0)
        wait_for(new="passing", rebooted="passing")

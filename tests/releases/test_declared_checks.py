"""An upgrade and a rollback are no event for the checks of service files."""

import pytest

from tests.agent.harness import STEADY_GRACE
from tests.releases.known import PREVIOUS
from tests.releases.running import TODAY, Site, send_change
from tests.waiting import wait_until

pytestmark = pytest.mark.releases

FILE = """
[[service]]
name = "web"
[[service.check]]
exec = "true"

[[check]]
id = "disk"
exec = "true"
initial = "passing"
"""


def states(application):
    return [it["state"] for it in application("shown")["instances"].values()]


def test_a_peer_sees_no_event(code_of):
    with Site() as site:
        (site.directory / "services.d").mkdir()
        site.flags += ["--set", f"timing.restart_grace={STEADY_GRACE:g}s"]
        peer = site.host("a").start(code_of(PREVIOUS))
        (site.directory / "services.d/web.toml").write_text(FILE)
        host = site.host("b").start(code_of(PREVIOUS), "--join", peer.bind)
        host.ask("register", service="plain", lifetime=["static"])
        application = peer.application(code_of(PREVIOUS))
        wait_until(lambda: states(application) == ["passing"] * 2)
        application("watch")

        added = []
        for name, code in (("upgrade", TODAY), ("rollback", code_of(PREVIOUS))):
            host.stop()
            host.start(code).wait_caught_up()
            added.append(["added", send_change(host, name, [peer])])

        wait_until(lambda: added[-1] in application("events"))
        assert application("events") == added

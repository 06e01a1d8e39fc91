"""A rollback and a second upgrade lose and revive nothing, whatever lasting file stays behind."""

from itertools import product
from signal import SIGKILL, SIGTERM

import pytest

from tests.releases.known import PREVIOUS
from tests.releases.running import TODAY, Site

pytestmark = pytest.mark.releases


@pytest.mark.parametrize(("ours", "theirs"), [*product([SIGTERM, SIGKILL], repeat=2)], ids=str)
def test_changes_under_each_release_stay(code_of, ours, theirs):
    with Site() as site:
        host = site.host("a").start(TODAY)
        for name in ("kept", "gone"):
            host.ask("register", service=name, lifetime=["static"])
        host.stop(ours)
        assert (host.state / "agent.db.lasting").exists()

        assert host.start(code_of(PREVIOUS)).names() == {"kept/kept@a", "gone/gone@a"}
        host.ask("deregister", id="gone")
        host.ask("register", service="new", lifetime=["static"])
        host.stop(theirs)

        assert host.start(TODAY).names() == {"kept/kept@a", "new/new@a"}

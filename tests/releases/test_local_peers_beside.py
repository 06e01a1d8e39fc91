"""Without a key, one user's agents of the previous release and of today are peers."""

import pytest

from tests.releases.known import PREVIOUS
from tests.releases.running import TODAY, Site, send_change
from tests.waiting import wait_until

pytestmark = pytest.mark.releases


@pytest.mark.parametrize("seed", ["earlier", "today"])
def test_they_join_restart_and_leave(code_of, seed):
    codes = [code_of(PREVIOUS), TODAY][:: 1 if seed == "earlier" else -1]
    with Site() as site:
        a, b = site.cluster(*codes)

        def state_of_b():
            return {it["node"]: it["state"] for it in a.ask("members")["members"]}["b"]

        send_change(b, "before", [a])
        b.stop()
        wait_until(lambda: state_of_b() == "restarting")
        b.start(codes[1], "--join", a.bind)
        send_change(a, "there", [b])
        send_change(b, "back", [a])
        b.ask("leave")

        wait_until(lambda: state_of_b() == "left")
        assert not [it for _, lines in site.logs for it in lines if "refused a peer" in it]

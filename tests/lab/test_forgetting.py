"""An operator forgets a host that is gone; and a forgotten host returns."""

import pytest

from tests.lab.cluster import now, running
from tests.lab.timings import DOWN_AFTER, HEALED
from tests.lab.waiting import SLACK, until


@pytest.mark.lab
def test_forgotten_everywhere_and_welcome_again() -> None:
    """The asked agent informs its peers. The host was only cut off, and its own message brings it
    back.
    """
    with running(4) as cluster:
        first, *others = cluster.others(4)
        begin = now()
        cluster.lab.split({1, 2, 3}, {4})
        for host in cluster.others(4):
            host.app.wait_for("removed", "web/web-80@h4", begin, DOWN_AFTER + SLACK)

        assert first.disco.forget("h4") == {"node": "h4", "state": "down"}
        for host in others:
            until(lambda host=host: "h4" not in host.states(), "h4 to be forgotten")  # type: ignore[misc]
        assert first.disco.why("h4")["state"] == "forgotten"
        until(lambda: cluster[4].states()["h1"] == "down", "h1 to be down to it")

        healed = now()
        cluster.lab.heal()
        for host in cluster.others(4):
            host.app.wait_for("added", "web/web-80@h4", healed, 2 * HEALED)
        cluster.wait_until_known()

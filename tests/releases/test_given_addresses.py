"""A release has not stored which addresses were given."""

import pytest

from tests.agent.harness import Raw
from tests.releases.known import RELEASES
from tests.releases.running import TODAY, Site

pytestmark = pytest.mark.releases


def test_the_instances_of_a_release_stay_until_they_are_registered_again(code_of):
    with Site() as site:
        host = site.host("a").start(code_of(RELEASES[-1]))
        before = host.bind.partition(":")[0]
        host.ask("register", service="given", address=before, lifetime=["static"])
        host.ask("register", service="again", lifetime=["static"])
        host.stop()
        host.start(TODAY).ask("register", service="again", lifetime=["static"])
        host.stop()
        host.bind = "127.0.0.1:0"

        with Raw(host.start(TODAY).socket) as raw:
            addresses = {it.service: it.address for it in raw.list()}

    assert addresses == {"given": before, "again": "127.0.0.1"}

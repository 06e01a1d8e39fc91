"""Releases up to 0.2.0 have not stored which addresses were given; later ones have."""

import pytest

from tests.agent.harness import Raw
from tests.ports import free_address
from tests.releases.known import PREVIOUS, UP_TO_0_2
from tests.releases.running import TODAY, Site

pytestmark = pytest.mark.releases


@pytest.mark.parametrize("release", [UP_TO_0_2[-1], PREVIOUS], ids=str)
def test_an_instance_moves_with_its_node_only_if_known_to_have_no_given_address(code_of, release):
    with Site() as site:
        host = site.host("a").start(code_of(release))
        before = host.bind.partition(":")[0]
        host.ask("register", service="given", address=before, lifetime=["static"])
        for service in ("again", "once"):
            host.ask("register", service=service, lifetime=["static"])
        host.stop()
        host.start(TODAY).ask("register", service="again", lifetime=["static"])
        host.stop()
        host.bind = free_address()

        with Raw(host.start(TODAY).socket) as raw:
            addresses = {it.service: it.address for it in raw.list()}

    once = before if release in UP_TO_0_2 else "127.0.0.1"
    assert addresses == {"given": before, "again": "127.0.0.1", "once": once}

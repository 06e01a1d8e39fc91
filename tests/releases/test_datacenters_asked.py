"""Today's library asks the agent of a release, which has no datacenters, for another one."""

import pytest

from discoagent import Disco, InvalidRequest
from tests.releases.known import UP_TO_0_3
from tests.releases.running import Site

pytestmark = pytest.mark.releases


@pytest.mark.parametrize("release", UP_TO_0_3, ids=str)
def test_the_agent_is_too_old(code_of, release):
    with Site() as site:
        (a,) = site.cluster(code_of(release))
        with Disco(a.socket, timeout=30) as disco:
            for asked in (
                disco.datacenters,
                lambda: disco.list(dc="west"),
                lambda: disco.resolve("web", failover=True),
                lambda: next(disco.watch(dc="west")),
            ):
                with pytest.raises(InvalidRequest, match="agent is too old"):
                    asked()

            assert disco.register("web", port=80).instance.datacenter == "dc1"
            assert (disco.status()["datacenter"], disco.status()["gateways"]) == (None, [])

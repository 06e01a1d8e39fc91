"""Workers share an instance at an agent that refuses the argument `shared`, too."""

import os

import pytest

from discoagent.client import Disco
from tests.client.test_shared import new_master
from tests.releases.known import UP_TO_0_2
from tests.releases.running import Site

pytestmark = pytest.mark.releases


@pytest.mark.parametrize("release", UP_TO_0_2, ids=str)
def test_a_shared_instance_and_its_new_master(code_of, release):
    with Site() as site:
        (host,) = site.cluster(code_of(release))
        with Disco(host.socket) as disco:
            disco.register("upgraded", port=80, shared=True).close()
            assert [it.owner.pid for it in disco.list("upgraded")] == [os.getpid()]

            with new_master(host.socket) as new:
                assert [it.owner.pid for it in disco.list("upgraded")] == [new]

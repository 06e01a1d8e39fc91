"""An agent of 0.6.0 cannot update a weight, but keeps one that was updated."""

import pytest

from discoagent import Disco, InvalidRequest
from tests.releases.known import RELEASES
from tests.releases.running import TODAY, Site
from tests.waiting import DEADLINE

pytestmark = pytest.mark.releases


def test_a_weight_after_a_rollback(code_of):
    release = next(it for it in RELEASES if it.version == "0.6.0")
    with Site() as site:
        a = site.host("a").start(TODAY)
        with Disco(a.socket, timeout=DEADLINE) as disco:
            disco.register("web", static=True)
            disco.update("web", weight=5)
        a.stop()
        a.start(code_of(release))

        with Disco(a.socket, timeout=DEADLINE) as disco:
            with pytest.raises(InvalidRequest, match="too old to update a weight"):
                disco.update("web", weight=9, tag="v2")
            web = disco.get("web")

    assert (web.weights, web.tags) == ({"passing": 5, "warning": 1}, ())

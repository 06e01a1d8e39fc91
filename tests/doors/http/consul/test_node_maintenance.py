"""The maintenance of a node changes each of its instances, which may take long."""

import signal
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from discoagent import Disco
from tests.waiting import DEADLINE

pytestmark = pytest.mark.thorough


def test_it_may_take_longer_than_other_requests(host):
    with Disco(host.agent.socket) as like_the_door:
        usual_timeout = like_the_door.timeout
    host.disco.register("web", static=True)
    assert host.door.ask("/v1/agent/maintenance?enable=false", "PUT").status == 200  # it connects
    with ThreadPoolExecutor(1) as client:
        host.agent.process.send_signal(signal.SIGSTOP)
        try:
            answer = client.submit(host.door.ask, "/v1/agent/maintenance?enable=true", "PUT")
            time.sleep(usual_timeout + 0.5)
        finally:
            host.agent.process.send_signal(signal.SIGCONT)

        assert answer.result(DEADLINE).status == 200
    assert host.disco.get("web").state == "maint"

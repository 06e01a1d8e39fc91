"""The maintenance of a node changes each of its instances, which may take long."""

import signal
import time
from concurrent.futures import ThreadPoolExecutor

from tests.waiting import DEADLINE


def test_it_may_take_longer_than_other_requests(host):
    host.disco.register("web", static=True)
    assert host.door.ask("/v1/agent/maintenance?enable=false", "PUT").status == 200  # it connects
    with ThreadPoolExecutor(1) as client:
        host.agent.process.send_signal(signal.SIGSTOP)
        try:
            answer = client.submit(host.door.ask, "/v1/agent/maintenance?enable=true", "PUT")
            time.sleep(host.disco.timeout + 0.5)
        finally:
            host.agent.process.send_signal(signal.SIGCONT)

        assert answer.result(DEADLINE).status == 200
    assert host.disco.get("web").state == "maint"

"""A client's late deregistration does not remove what another client of the process registers."""

import threading
from concurrent.futures import ThreadPoolExecutor, wait

import pytest

from tests.client.relay import Relay
from tests.waiting import DEADLINE

LATE = 0.05  # seconds; enough for a `register` that does not wait for the deregistration


@pytest.mark.parametrize("hold", [True, False])
@pytest.mark.parametrize("closed", ["client", "handle"])
@pytest.mark.parametrize("ends", ["before the answer", "after the answer"])
def test_a_deregistration_that_is_overtaken(agent, connect, ends, closed, hold):
    """The agent gets the new registration first, then the end of the former one."""
    answered = threading.Event()

    def before_answer(operation):
        if operation == "register" and not answered.is_set():
            if ends == "before the answer":
                relay.release()
                closing.result(DEADLINE)
            answered.set()

    with (
        Relay(agent.socket, "deregister") as relay,
        ThreadPoolExecutor() as threads,
        connect(relay.path, timeout=DEADLINE) as former,
        connect(relay.path, timeout=DEADLINE) as later,
    ):
        handle = former.register("s", id="x")
        closing = threads.submit((former if closed == "client" else handle).close)
        del handle
        assert relay.holding.wait(DEADLINE)
        relay.before_answer = before_answer
        registering = threads.submit(later.register, "s", id="x", port=5, hold=hold)
        assert answered.wait(DEADLINE)
        wait([registering], LATE)
        relay.release()
        closing.result(DEADLINE)

        with registering.result(DEADLINE) as made:
            assert later.list("s") == [made.instance]
            assert made.instance.port == 5
        assert later.list("s") == []


def test_a_late_untrack_ends_only_its_own_meta(agent, connect):
    with (
        Relay(agent.socket, "untrack") as relay,
        ThreadPoolExecutor() as threads,
        connect(relay.path, timeout=DEADLINE) as former,
        connect(relay.path, timeout=DEADLINE) as later,
    ):
        former.track("room", "alice")
        closing = threads.submit(former.close)
        assert relay.holding.wait(DEADLINE)
        made = later.track("room", "alice")
        relay.release()
        closing.result(DEADLINE)

        assert later.presence("room") == {"alice": [made.meta]}

"""Open channels of grpcio and grpc-js, and Envoy, follow the instances and lose no call."""

import signal
import sys
import time

import pytest

from discoagent import Check
from tests.doors.xds.clients.fleet import PORTS, SERVER, at, await_port
from tests.soak import in_soak
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.doors
A, B, C, D = PORTS
LONG_BACKOFF = {"grpc.initial_reconnect_backoff_ms": int(3 * DEADLINE * 1_000)}


def test_a_new_instance_gets_calls_and_a_drained_one_none(fleet):
    callers = fleet.calling("web", [A])

    fleet.register("web", B)
    callers.settle(at(A, B))
    fleet.disco.maint(on=True, id=f"web-{A}")
    callers.settle(at(B))

    assert all(it.keys() == at(B) for it in callers.count(100).values())
    assert callers.failures == {}


@pytest.mark.release_only
def test_a_canary_gets_its_share(fleet):
    """gRPC draws at random: the bounds fail by chance less than once in a million runs."""
    fleet.register("shop", A, weights={"passing": 19, "warning": 1})
    fleet.register("shop", B)
    idle = fleet.register("shop", C, weights={"passing": 9, "warning": 0}, check=Check.ttl("1h"))
    idle.ttl("pass")
    callers = fleet.dial("shop", parallel=8)
    callers.settle(at(A, B, C))
    idle.ttl("warn")
    callers.settle(at(A, B))

    for client, found in callers.count(1_000).items():
        assert found.keys() == at(A, B), client
        assert 18 <= found[f"127.0.0.1:{B}"] <= 90, client


@pytest.mark.release_only
def test_a_change_of_weights_loses_no_call(fleet):
    """Each change moves an endpoint to another locality, and the last two replace the only one."""
    callers = fleet.calling("moved", [A, B])

    fleet.disco.update(f"moved-{A}", weight=65_535)
    callers.settle(at(A))
    fleet.disco.update(f"moved-{B}", weight=65_535)
    callers.settle(at(A, B))
    fleet.disco.maint(on=True, id=f"moved-{B}")
    for weight in (2, 1):
        callers.settle(at(A))
        fleet.disco.update(f"moved-{A}", weight=weight)
    callers.settle(at(A))

    assert callers.failures == {}


@pytest.mark.release_only
def test_a_rolling_restart_loses_no_call(fleet):
    def run(port):
        flags = ["--port", port, "--address", "127.0.0.1", "--drain", "1s"]
        flags += ["--check", "tcp,interval=200ms", "--socket", fleet.cluster["far"].socket]
        command = [sys.executable, "-m", "discoagent.cli", "run", "rolled", *flags]
        return fleet.start(*command, "--", *SERVER, port)

    wrappers = {it: run(it) for it in (5011, 5012, 5013)}
    callers = fleet.dial("rolled")
    callers.settle(at(*wrappers))
    callers.forget()

    for port, wrapper in wrappers.items():
        wrapper.signal(signal.SIGTERM)
        assert wrapper.code() == 0
        run(port)
        callers.settle(at(*wrappers))

    assert callers.failures == {}


@pytest.mark.release_only
@pytest.mark.timeout(240)
@pytest.mark.parametrize(
    ("absence", "options", "within"), [(1, LONG_BACKOFF, DEADLINE), in_soak(90, {}, 2)]
)
def test_grpcio_calls_a_returning_instance_without_backoff(fleet, absence, options, within):
    """The instance is the only one of `solo`, and the only one with its weight in `canary`."""
    port, services = 5015, ("solo", "canary")
    server = fleet.start(*SERVER, port)
    await_port(port)
    fleet.register("canary", A, weights={"passing": 2, "warning": 1})
    with fleet.register("solo", port), fleet.register("canary", port):
        solo, canary = (fleet.dial(it, ["grpcio"], options=options) for it in services)
        solo.settle(at(port))
        canary.settle(at(A, port))
    canary.settle(at(A))
    server.signal(signal.SIGTERM)
    server.code()
    time.sleep(absence)

    fleet.start(*SERVER, port)
    await_port(port)
    solo.forget()
    canary.forget()
    began = time.monotonic()
    for it in services:
        fleet.register(it, port)
    wait_until(lambda: all(at(port) <= set(it.outcomes) for it in (*solo, *canary)), within)

    print(f"called after {time.monotonic() - began:.2f} s")
    assert canary.failures == {}


@pytest.mark.release_only
def test_a_failing_instance_is_ejected_after_a_rolling_restart_of_three(fleet):
    callers = fleet.calling("trio", [A, B, C], ["grpcio", "grpc-js"], timeout=1)
    for port in (A, B, C):
        fleet.disco.maint(on=True, id=f"trio-{port}")
        callers.settle(at(A, B, C) - at(port))
        fleet.disco.maint(on=False, id=f"trio-{port}")
        callers.settle(at(A, B, C))

    with fleet.hung(A):
        callers.settle(at(B, C))

    assert callers.failures.keys() == {"grpcio", "grpc-js"}


@pytest.mark.release_only
def test_a_hung_instance_of_four_spoils_few_calls(fleet):
    """20 s include its return after the first ejection. Without ejection it spoils a quarter."""
    [caller] = fleet.calling("hung", PORTS, ["grpcio"], timeout=1)
    patient = fleet.calling("long", [D], ["envoy"], timeout=60, parallel=1)

    with fleet.hung(D):
        time.sleep(20)
        failed, calls = caller.failures.total(), len(caller.outcomes)

    print(f"{failed} of {calls} calls failed")
    assert 0 < failed <= 0.03 * calls
    assert patient.failures == {}, "the example for Envoy must not cut a long call"


@pytest.mark.release_only
@pytest.mark.parametrize("others", [[B], [B, C]], ids=["of two", "of three"])
def test_the_last_instance_is_not_kept_ejected(fleet, others):
    """One of two is never ejected, and one of three returns when another one goes."""
    service = f"last{len(others)}"
    callers = fleet.calling(service, [A, *others], ["grpcio", "grpc-js"], timeout=1)

    with fleet.hung(A):
        if len(others) == 1:
            wait_until(lambda: all(it.failures.total() >= 16 for it in callers))
        else:
            callers.settle(at(*others))
    for it in others:
        fleet.disco.maint(on=True, id=f"{service}-{it}")
        callers.count(60)
    callers.settle(at(A))

    assert [it for of in callers.failures.values() for it in of if "DEADLINE" not in it] == []

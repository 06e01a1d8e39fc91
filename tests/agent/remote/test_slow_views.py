"""How long requests wait for a view that arrives slowly: the agent's code on a simulated WAN."""

from types import SimpleNamespace

import pytest

from discoagent.agent.local_api.operations import ListCall, WatchCall
from discoagent.agent.local_api.queries import Scope
from discoagent.agent.remote.failover import Failover
from discoagent.agent.remote.requests import RemoteRequests
from discoagent.config.datacenters import RemoteSettings
from discoagent.core.limits import FIRST_WAIT
from discoagent.datacenters.limits import WATCH_WAIT_MAX
from discoagent.sim.datacenters.checks import RECOVERY
from discoagent.sim.datacenters.profile import WanProfile
from discoagent.sim.datacenters.world import Datacenters

pytestmark = pytest.mark.thorough


class SimulatedDriver:
    """The driver of east/a. The service `web` of west needs over a minute to arrive."""

    def __init__(self):
        reads = ("east", "west"), ("east", "north")
        wan = WanProfile(
            thorough=False, reads=reads, gateways=("g1",), agents=("a",), bits_per_second=250_000
        )
        self.world = Datacenters(1, wan)
        self.world.start()
        self.world.sites["west"].register_bulk("g1", "web", 2_100_000)
        self.world.run(RECOVERY)
        agent = self.world.sites["east"].agents["a"]
        self.federation, self.now = agent.federation, agent.clock
        self.settings = RemoteSettings(failover=("west", "north"))
        self.waited = None

    def wake(self):
        pass

    def wait(self, ready, _then):
        self.waited = self.world.until(lambda: ready(self.now()), 2 * WATCH_WAIT_MAX)


@pytest.mark.parametrize(("north_has_one", "seconds"), [(True, FIRST_WAIT), (False, 5)])
def test_a_failover_waits_only_without_an_alternative(north_has_one, seconds, monkeypatch):
    # The simulator's entries have no bodies that a query could read.
    monkeypatch.setattr(Failover, "_has", lambda _, view, _call: view.size > 0)
    driver = SimulatedDriver()
    if north_has_one:
        driver.world.sites["north"].register("a", "web", "w1")
    call, local = ListCall(("web",), wait_ms=5_000), SimpleNamespace(listed=lambda _: ())

    RemoteRequests(driver, None).failover.read(lambda step: step(), call, local, None, None)

    assert driver.waited == pytest.approx(seconds, abs=0.2)


@pytest.mark.release_only
@pytest.mark.parametrize("resumed", [False, True])
def test_a_watch_waits_for_a_minute_at_most(resumed):
    driver = SimulatedDriver()
    requests = RemoteRequests(driver, SimpleNamespace(open=lambda *_, **__: None))
    replies = SimpleNamespace(when_ready=lambda _caller, _ms, then: then())
    caller = SimpleNamespace(name=b"", number=1, asker=SimpleNamespace(uid=0))
    scope = Scope(frozenset({"web"}), None, None, datacenter="west")

    requests.watch(replies, caller, WatchCall(resumed=resumed), scope)

    assert driver.waited == pytest.approx(WATCH_WAIT_MAX, abs=0.2)

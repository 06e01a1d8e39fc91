"""What is logged of other datacenters, on the federations of a simulated world."""

import logging
from dataclasses import replace

import pytest

from discoagent.agent.remote.trouble_log import LASTING, TroubleLog
from discoagent.core.entry import Kind
from discoagent.datacenters import limits
from discoagent.datacenters.messages import Ask, Refusal, Refused, Tell, ViewKey
from discoagent.sim.datacenters.checks import RECOVERY
from discoagent.sim.datacenters.profile import WanProfile
from discoagent.sim.datacenters.world import Datacenters
from discoagent.system import troubles


class East:
    """The log of east's gateway g1, whose client watches west."""

    def __init__(self):
        self.world = Datacenters(1, replace(WanProfile(thorough=False), agents=("a",)))
        self.world.start()
        self.world.sites["east"].watch("g1", "west", "web")
        self.world.run(RECOVERY)
        self.agent = self.world.sites["east"].agents["g1"]
        self.log = TroubleLog(self.agent.federation, self.agent.clock)

    def run(self, seconds):
        for _ in range(round(seconds)):
            self.world.run(1.01)
            self.log.check(self.agent.clock())

    def cut(self, seconds):
        for link in self.world.links:
            link.cut(seconds)


@pytest.fixture
def east(caplog):
    caplog.set_level(logging.INFO, "discoagent")
    east = East()
    yield east
    east.log.close()


def found():
    return [it.text for it in troubles.current() if it.subject == "views"]


def test_a_short_cut_is_not_logged_and_a_long_one_is_with_its_end(east, caplog):
    east.cut(6)
    east.run(20)
    assert caplog.messages == []

    east.cut(40)
    east.run(35)
    (text,) = found()
    assert text.startswith("datacenter west is silent, so clients get ")
    assert text.endswith("does not answer")

    east.run(15)
    warning, end = caplog.messages
    assert "firewalls" in warning
    assert (end, found()) == ("no view of west is out of date any more", [])


def test_gateways_that_differ_are_logged(east, caplog):
    other = east.world.sites["west"].agents["g2"]
    other.role = other.role._replace(services=("other",))
    other.configure()
    east.run(LASTING + 5)

    (line,) = caplog.messages
    assert line.startswith("datacenter west: its gateways differ in their exports; give them")


def test_only_a_limit_is_a_trouble_of_a_gateway(east, monkeypatch):
    federation, now = east.agent.federation, east.agent.clock()
    view = ViewKey("west", Kind.SERVICE, "db")
    assert federation.asked_by_remote(b"new", Ask(2, (), amends=1), now)
    east.log.answered(Tell(1, 0, "east", 0, refused=(Refused(view, Refusal.UNKNOWN),)))
    assert found() == []

    monkeypatch.setattr(limits, "ASKERS_MAX", 0)
    assert not federation.asked_by_remote(b"new", Ask(3, ()), now)
    east.log.answered(Tell(1, 0, "east", 0, refused=(Refused(view, Refusal.LIMIT),)))

    assert found() == [
        "gateway: refused the view of service db in west: the gateways have no room for it"
    ]

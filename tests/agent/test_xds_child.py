"""`discoagent --xds`, and what `doctor` says of that door."""

import os
from contextlib import closing

import pytest

from discoagent.cli.commands.dev.doors import DoorPort
from discoagent.doors.xds.messages import ENDPOINTS
from tests.agent.harness import NO_DOORS, scratch_directory, start_agent
from tests.doors.xds.ads import Ads
from tests.processes import CHECK_CONFIG
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough


def findings(raw):
    return [it[2] for it in raw.ask("examine")["diagnoses"] if it[0] == "discoagent-xds"]


def test_doctor_shows_the_door_and_its_troubles():
    with scratch_directory() as directory, closing(DoorPort(0)) as port:
        agent = start_agent(directory, arguments=["--xds", port.address], settings=NO_DOORS)
        with agent, agent.raw() as raw:
            agent.logged("ready listen=")
            assert findings(raw) == [f"discoagent-xds answers on {port.address}"]

            with Ads(port.address) as client:
                client.ask(ENDPOINTS, "mistyped")
                wait_until(lambda: any("mistyped" in it for it in findings(raw)))
            assert agent.stop() == 0


@pytest.mark.parametrize(
    "flags", [["--xds", "192.0.2.1:8502"], [*CHECK_CONFIG, "--set", "xds.listen=192.0.2.1:8502"]]
)
def test_an_address_beyond_loopback_needs_allow(flags):
    flags = ["--config", os.devnull, *flags]
    with (
        scratch_directory() as directory,
        start_agent(directory, arguments=flags, ready=False) as agent,
    ):
        agent.logged("set xds.allow to the networks")
        assert agent.code() == 2

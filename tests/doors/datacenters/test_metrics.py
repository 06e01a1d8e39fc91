"""The datacenters in the metrics and on the dashboard, when the last gateway is retired."""

import subprocess
import sys

import pytest

from discoagent import Disco
from tests.agent.sites import Sites
from tests.doors.dashboard.browsing import browser, expect, opened
from tests.doors.door import HttpDoor
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

__all__ = ["browser"]  # a fixture

PATHS = ("/metrics", "/metrics/cluster")
WEST = 'discoagent_datacenter_gateways{datacenter="west"} '


@pytest.fixture
def site():
    """Return the sites, and a door beside the ordinary agent of `east`, which has listed `west`."""
    with Sites("east", "west") as sites, HttpDoor(sites["east"]["a"].socket) as door:
        wait_until(lambda: all(f"{WEST}1" in it for it in scraped(door)))
        yield sites, door


def scraped(door):
    return [door.ask(it).body.decode() for it in PATHS]


def discoctl(sites, *words):
    argv = [sys.executable, "-m", "discoagent.cli", "--socket", sites["east"]["a"].socket, *words]
    return subprocess.check_output(argv, text=True, timeout=DEADLINE)


def retire(sites, door):
    with sites["east"]["g1"].raw() as asker:
        asker.ask("leave")
    wait_until(lambda: b'node="g1"' not in door.ask("/metrics/cluster").body)
    discoctl(sites, "forget", "g1")
    wait_until(lambda: door.ask("/v1/status").json["gateways"] == [])


@pytest.mark.release_only
def test_the_other_datacenters_stay(site):
    sites, door = site

    retire(sites, door)

    with HttpDoor(sites["east"]["a"].socket) as restarted:
        for text in (*scraped(door), *scraped(restarted), discoctl(sites, "metrics")):
            assert f"{WEST}0" in text
    assert "no gateway of this datacenter answers" in discoctl(sites, "dashboard", "--out", "-")


@pytest.mark.release_only
@pytest.mark.doors
def test_the_live_dashboard_has_them_too(site, browser):
    sites, door = site
    retire(sites, door)

    with opened(browser, f"http://127.0.0.1:{door.port}/ui") as page:
        expect(page.locator("#headline")).to_contain_text("west is")


def test_none_stays_if_the_gateway_was_disconnected_first(site):
    sites, door = site
    sites.configure("east", "g1", "gateway", remote=[])
    wait_until(lambda: not any(WEST in it for it in scraped(door)))
    assert 'discoagent_datacenter_gateways{datacenter="east"} 1' in scraped(door)[1]

    retire(sites, door)

    for text in (*scraped(door), discoctl(sites, "metrics")):
        assert "discoagent_ready" in text or "discoagent_node_up" in text
        assert "discoagent_datacenter" not in text
    with Disco(sites["east"]["a"].socket, timeout=DEADLINE) as disco:
        assert [it for it in disco.examine() if "gateway" in str(it)] == []

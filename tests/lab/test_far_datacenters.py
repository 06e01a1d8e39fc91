"""Datacenters across a far or narrow link. `pytest -s` shows the measured figures."""

import itertools
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from discoagent import DatacenterUnreachable
from discoagent.core.limits import FIRST_WAIT
from discoagent.mesh.wan_faults import OTHER_KEY
from discoagent.model.cluster_key import ClusterKey, write_new
from tests.lab.cluster import now
from tests.lab.far_sites import EAST_GATEWAYS, READER, WEST_GATEWAYS, far_sites
from tests.lab.relay import Link
from tests.lab.sites import WAN_KEY
from tests.lab.waiting import DEADLINE, SLACK, until
from tests.processes import Running
from tests.releases.known import PREVIOUS, checkout
from tests.releases.running import Code
from tests.soak import in_soak

pytestmark = pytest.mark.lab

NARROW = Link(rtt_ms=80, bits_per_second=1_000_000)
LARGE = 2_000


def listed(sites, service, **arguments):
    with sites.client() as disco:
        return len(disco.list(service, **(arguments or {"dc": "west"})))


def watched_at_first(sites, service):
    with sites.client(timeout=2) as disco, disco.watch(service, dc="west") as watch:
        return len(list(itertools.takewhile(lambda it: it.kind != "synced", watch)))


def is_idle(sites, link):
    before = sites.relay.delivered()[1]
    time.sleep(0.3 + 2 * link.rtt_ms / 1000)
    return sites.relay.delivered()[1] - before < 5_000


def beside_a_fresh_view(sites, *reads):
    """Return the results of these reads. The small service must not be stale meanwhile."""
    disco, began, before = sites.reader.disco, now(), sites.relay.delivered()[1]
    with ThreadPoolExecutor(len(reads)) as threads:
        futures = [threads.submit(it) for it in reads]

        def is_done():
            assert (len(disco.list("small", dc="west")), disco.stale) == (1, None)
            return all(it.done() for it in futures)

        until(is_done, "the large service")
    print(f"{sites.relay.delivered()[1] - before} bytes in {now() - began:.2f} s")
    return [it.result() for it in futures]


@pytest.mark.release_only
@pytest.mark.parametrize(
    "link",
    [
        NARROW,
        in_soak(NARROW._replace(bits_per_second=2_000_000, queue_ms=1_500)),
        in_soak(Link(rtt_ms=300)),
    ],
    ids=["narrow", "long queue", "far"],
)
def test_a_large_service_on_a_link_that_was_wide(link):
    with far_sites(Link(rtt_ms=link.rtt_ms)) as sites:
        for service in ("api", "web"):
            sites.register(service, LARGE)
        before = sites.relay.delivered()[1]
        assert listed(sites, "api") == LARGE
        until(lambda: is_idle(sites, link), "the slower gateways to have it, too")
        between = sites.relay.delivered()[1]
        sites.relay.shape(link)

        found = beside_a_fresh_view(
            sites,
            lambda: listed(sites, "web"),
            lambda: listed(sites, "web", failover=True),
            lambda: watched_at_first(sites, "web"),
        )

        assert found == [LARGE] * 3
        assert sites.relay.delivered()[1] - between < 1.5 * (between - before)
        assert [line for it in sites.cluster.hosts for line in it.said() if "west is" in line] == []


def test_what_ends_the_wait_for_a_new_view():
    """The arrival of the view, through the DNS door; the caller's timeout; a cut."""
    with far_sites(NARROW) as sites:
        sites.register("web", 800)
        sites.register("api", LARGE)
        dns = sites.lab.command(READER, [sys.executable, "-m", "discoagent.doors.dns"])
        dig = ["dig", "@127.0.0.1", "-p", "8600", "+tries=1", "+time=30", "web.query.consul"]
        with Running(dns) as door:
            door.line("^ready")
            answer = subprocess.check_output(sites.lab.command(READER, dig), text=True)
        assert "status: NOERROR" in answer

        with sites.client(3) as disco, pytest.raises(DatacenterUnreachable, match="being fetched"):
            disco.list("api", dc="west")

        sites.lab.split({*EAST_GATEWAYS, READER}, set(WEST_GATEWAYS))
        began = now()
        with pytest.raises(DatacenterUnreachable, match="west is unreachable"):
            listed(sites, "another")
        assert now() - began < FIRST_WAIT + SLACK


@pytest.mark.parametrize("rtt_ms", [1_200, in_soak(1_400)])
def test_a_far_datacenter(rtt_ms):
    """A large service arrives, and a wrong key is not taken for a firewall."""
    with far_sites(Link(rtt_ms=rtt_ms)) as sites:
        sites.register("web", LARGE)
        assert listed(sites, "web") == LARGE

        gateway = sites.cluster[EAST_GATEWAYS[0]]
        sites.file(gateway, WAN_KEY).unlink()
        write_new(sites.file(gateway, WAN_KEY), ClusterKey.new())
        gateway.disco.reload()
        until(lambda: any(OTHER_KEY in it for it in gateway.said()), "the key to be named")


@pytest.mark.release_only
@pytest.mark.parametrize(
    "old",
    [EAST_GATEWAYS, in_soak(WEST_GATEWAYS), in_soak((READER,)), in_soak((1, 4))],
    ids=["importers", "exporters", "reader", "one on each side"],
)
def test_mixed_with_the_previous_release(old, tmp_path):
    """Old importers read new answers on the WAN, and the new reader reads theirs."""
    code = Code(checkout(PREVIOUS, tmp_path), PREVIOUS.version)
    with far_sites(Link(rtt_ms=80), dict.fromkeys(old, code)) as sites, sites.client() as disco:
        sites.register("api", 20)
        sites.register("web", LARGE)
        assert listed(sites, "api") == 20
        assert len(disco.wait("web", dc="west", timeout=DEADLINE)) == LARGE

        sites.register("api", 500)
        until(lambda: listed(sites, "api") == 500, "a delta of many pages")

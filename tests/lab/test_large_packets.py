"""A path that drops large packets is named, and one that is only slow or lossy is not."""

import contextlib
import time
from pathlib import Path

import pytest

from discoagent import DatacenterUnreachable
from discoagent.model.cluster_key import ClusterKey, write_new
from tests.lab.cluster import Cluster, now
from tests.lab.netlab import NetLab
from tests.lab.sites import CONFIG, WAN_KEY
from tests.lab.test_doctor import examined
from tests.lab.waiting import DEADLINE, until, watched

pytestmark = pytest.mark.lab

NAMED_WITHIN = 30.0
TAGS = [f"{number:02}" + "x" * 50 for number in range(40)]  # 2 KB


def lines(host, text):
    return [line for line in host.agent.lines if text in line]


def not_ok(cluster, number):
    _, rows = examined(cluster, number)
    return [row for row in rows if row["state"] != "ok"]


def test_both_ends_and_a_newcomer_name_the_mtu():
    with Cluster(4) as cluster:
        h1, h2, h3, h4 = cluster.hosts
        cluster.start(1, 2, 3)
        h1.disco.register("large", id="1", tags=TAGS, static=True)
        h3.disco.register("web", id="dead", static=True)
        cluster.wait_until_listed({"large/1@h1", "web/dead@h3"})
        h1.start_app()
        until(h1.app.shown, "the application to know the present")

        cluster.lab.drop_large(3)
        cluster.lab.drop_large(4)
        began = now()
        h3.disco.register("large", id="3", tags=TAGS, static=True)
        h3.disco.deregister("web/dead")
        h4.start(cluster.seeds)
        until(lambda: lines(h4, "node h1: unknown -> alive"), "the newcomer to have started")

        named = {
            h1: "the heartbeats of h3 arrive",
            h2: "the heartbeats of h3 arrive",
            h3: "h1 has asked for the same changes",
            h4: "the heartbeats of h1 arrive",
        }
        until(
            lambda: all(lines(host, text) for host, text in named.items()),
            "a warning on each host",
            NAMED_WITHIN,
        )
        for host, text in named.items():
            found = not_ok(cluster, host.number)
            (row,) = (it for it in found if text in it["text"])
            assert (row["subject"], row["state"]) == ("path", "problem")
            assert "MTU" in row["advice"]
            assert not [it for it in found if "try again" in it["advice"]]
            (line,) = lines(host, text)
            assert "MTU" in line
        assert "peer h3" not in {it["subject"] for it in not_ok(cluster, 1)}
        assert not h4.is_ready()
        assert h1.states()["h3"] == "alive"
        assert h1.app.changes(began) == []

        cluster.lab.heal()
        cluster.wait_until_listed({"large/1@h1", "large/3@h3"})
        until(lambda: lines(h1, "the changes of h3 arrive again"), "the end on h1")
        until(lambda: lines(h3, "h1 no longer asks in vain"), "the end on h3")

        def left():
            return [found for host in (1, 3, 4) for found in not_ok(cluster, host)]

        assert watched(lambda: not left(), DEADLINE), left()


def test_on_the_wan_the_mtu_is_named_instead_of_the_key():
    gateways = {
        "west": f'listen = "{NetLab.ipv4(1)}:7802"\nexport = ["*"]',
        "east": f'remote = [{{name = "west", addresses = ["{NetLab.ipv4(1)}:7802"]}}]',
    }
    with Cluster(2) as cluster:
        lab, key, (west, east) = cluster.lab, ClusterKey.new(), cluster.hosts
        for host, (name, gateway) in zip(cluster.hosts, gateways.items(), strict=True):
            write_new(Path(lab.path(host.number, WAN_KEY)), key)
            text = f'datacenter = "{name}"\n[gateway]\nkey_file = "{WAN_KEY}"\n{gateway}'
            Path(lab.path(host.number, CONFIG)).write_text(text, encoding="ascii")
            host.start([], "--config", CONFIG)
            until(host.is_ready, f"{name} to be ready")
        west.disco.register("web", static=True)

        def listed():
            with contextlib.suppress(DatacenterUnreachable):
                return east.disco.list(dc="west")

        until(listed, "east to read west")
        lab.drop_large(1)
        west.disco.register("large", tags=TAGS, static=True)

        def named():
            found = not_ok(cluster, 2)
            assert "WAN key" not in f"{found} {east.agent.lines}"
            return [it for it in found if it["state"] == "problem" and "MTU" in it["advice"]]

        (problem,) = until(named, "doctor to name the MTU", NAMED_WITHIN)
        assert problem["subject"] == "datacenter west"
        # The later warning that west is silent quotes the cause.
        assert len([it for it in lines(east, "MTU") if "is silent" not in it]) == 1

        lab.heal()
        until(lambda: len(listed() or ()) == 2, "the large instance")
        until(lambda: lines(east, ":7802 answers"), "the end in the log")


@pytest.mark.soak
def test_a_slow_a_lossy_and_a_stopped_peer_are_not_told_to_check_the_mtu():
    """The three are separate clusters of two hosts, so that no third one can help out."""
    with Cluster(6) as cluster:
        pairs = list(zip(cluster.hosts[::2], cluster.hosts[1::2], strict=True))
        for reader, owner in pairs:
            reader.start([])
            owner.start([reader.endpoint])
        until(lambda: all(it.is_ready() and len(it.alive()) == 2 for it in cluster.hosts), "pairs")
        (patient, slow), (_, lossy), (_, stopped) = pairs

        cluster.lab.throttle(slow.number, 10_000)
        cluster.lab.loss(35, lossy.number)
        cluster.lab.loss(35, None, lossy.number)
        cluster.lab.drop_large(stopped.number)
        stopped.disco.register("large", tags=TAGS, static=True)
        time.sleep(3)  # its heartbeats show that a change is missing
        stopped.freeze()
        for owner in (slow, lossy):
            for number in range(150):
                owner.disco.register("large", id=str(number), tags=TAGS, static=True)

        assert not watched(lambda: [it for it in cluster.hosts if lines(it, "MTU")], 25)
        assert len(patient.listing()) < 150, "the transfer was too fast to be a test"
        stopped.thaw()

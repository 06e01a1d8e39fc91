"""The start of an agent and the waits for confirmations allow for a far peer."""

import json
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from discoagent import Disco
from discoagent.model.cluster_key import ClusterKey
from tests.lab.cluster import Cluster
from tests.lab.hosts import SOCKET
from tests.lab.relay import Link
from tests.lab.waiting import DEADLINE, until

pytestmark = pytest.mark.lab

KEY, OTHER_KEY, KEY_FILE = ClusterKey.new(), ClusterKey.new(), "/run/cluster.key"
SEED, FAR = 1, 2


def soak(*values):
    return pytest.param(*values, marks=pytest.mark.soak)


def start(cluster, number, *flags, keys=(KEY,)):
    path = Path(cluster.lab.path(number, KEY_FILE))
    path.touch(0o600)
    path.write_text("".join(it.to_text() for it in keys))
    cluster[number].start_with("--key-file", KEY_FILE, "--bind", cluster[number].endpoint, *flags)


@contextmanager
def far_seed(rtt_ms, keys=(KEY,)):
    """Yield two hosts and the relay between them. Only the seed runs, with one instance."""
    with Cluster(2) as cluster:
        relay = cluster.lab.move_behind(Link(rtt_ms), FAR)
        start(cluster, SEED, keys=keys)
        cluster.wait_until_known()
        cluster[SEED].disco.register("web", id="a", static=True)
        yield cluster, relay


def assert_complete_when_ready(host):
    until(host.is_ready, "readiness")

    assert host.listing() == {"web/a@h1"}
    assert not [it for it in host.agent.lines if "no peer was reached" in it]


def discoctl(cluster, *words):
    """Run a command on the far host, which has to succeed; return its output."""
    argv = [sys.executable, "-m", "discoagent.cli", "--socket", cluster.lab.path(FAR, SOCKET)]
    done = subprocess.run(
        [*argv, *words], capture_output=True, text=True, timeout=DEADLINE, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.release_only
@pytest.mark.parametrize(("start_ms", "later_ms"), [(600, 1800), soak(1400, 2000)])
def test_readiness_and_confirmations_wait_for_a_far_peer(start_ms, later_ms):
    with far_seed(start_ms) as (cluster, relay):
        start(cluster, FAR, "--join", cluster.seeds[0])
        assert_complete_when_ready(cluster[FAR])
        cluster.wait_until_known()
        relay.shape(Link(later_ms))

        discoctl(cluster, "register", "db", "--static", "--wait-seen", "all", "--timeout", "10s")
        assert "db" in {it.service for it in cluster[SEED].disco.list()}
        report = json.loads(discoctl(cluster, "converged", "--wait", "10s", "-o", "json"))
        assert [(it["node"], it["state"]) for it in report["nodes"]] == [("h1", "same")]


@pytest.mark.soak
@pytest.mark.parametrize("rtt_ms", [500, 1400])
def test_readiness_waits_for_the_second_key(rtt_ms):
    """At 500 ms, the usual wait ends between the two connections."""
    with far_seed(rtt_ms, (KEY, OTHER_KEY)) as (cluster, _):
        start(cluster, FAR, "--join", cluster.seeds[0], keys=(OTHER_KEY, KEY))

        assert_complete_when_ready(cluster[FAR])


@pytest.mark.soak
@pytest.mark.parametrize("rtt_ms", [600, 1400])
def test_readiness_waits_for_a_former_peer(rtt_ms):
    """Without seeds, a dial comes before the handshake."""
    with far_seed(0) as (cluster, relay):
        start(cluster, FAR, "--join", cluster.seeds[0])
        cluster.wait_until_known()
        until(lambda: cluster[FAR].kept_peers() == {"h1"}, "the peer to be stored")
        cluster[FAR].leave()
        relay.shape(Link(rtt_ms))
        start(cluster, FAR)

        assert_complete_when_ready(cluster[FAR])


@pytest.mark.soak
def test_a_far_seed_with_another_key_is_reported():
    with far_seed(1400) as (cluster, _):
        start(cluster, FAR, "--join", cluster.seeds[0], keys=(OTHER_KEY,))

        cluster[FAR].agent.line("accepts none of our keys")
        cluster[FAR].agent.line("no peer was reached")


@pytest.mark.soak
def test_a_join_that_times_out_names_the_round_trip():
    with far_seed(600) as (cluster, _):
        start(cluster, FAR)
        until(cluster[FAR].is_ready, "readiness")
        with Disco(cluster.lab.path(FAR, SOCKET), timeout=2) as disco:
            (result,) = disco.join(cluster.seeds[0])

        assert "a longer timeout" in result["error"]
        cluster.wait_until_known()


@pytest.mark.soak
def test_a_leave_reaches_a_far_peer():
    with far_seed(1400) as (cluster, _):
        start(cluster, FAR, "--join", cluster.seeds[0])
        cluster.wait_until_known()
        cluster[FAR].leave()

        until(lambda: cluster[SEED].states()["h2"] == "left", "the farewell")

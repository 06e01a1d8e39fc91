"""Members behind a far or narrow link join, return, restart and rotate their key."""

import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path

import pytest

from discoagent.core.timing import Timing
from discoagent.model.cluster_key import ClusterKey, write_new
from tests.lab.cluster import Cluster, names, now, told
from tests.lab.hosts import SOCKET
from tests.lab.relay import Link
from tests.lab.waiting import DEADLINE, until
from tests.releases.known import PREVIOUS, checkout
from tests.releases.running import Code

pytestmark = pytest.mark.lab

KEY, KEY_FILE = ClusterKey.new(), "/run/cluster.key"
FAR = 2  # the host behind the link; host 1 is the seed
QUIET_SECONDS = Timing().down_after + 1
RESTART_SECONDS = 0.5  # after a crash
LARGE = [f"{number:02}" + "x" * 50 for number in range(40)]  # 2 KB of tags


def soak(*values):
    return pytest.param(*values, marks=pytest.mark.soak)


def start(cluster, host, code=None):
    joins = ("--join", cluster.seeds[0]) if host.number > 1 else ()
    host.start_with("--key-file", KEY_FILE, "--bind", host.endpoint, *joins, code=code)


@contextmanager
def joined(size, link, codes=None):
    """Yield a cluster that has formed across the link, and the link's relay."""
    with Cluster(size) as cluster:
        relay = cluster.lab.move_behind(link, FAR)
        for host in (*cluster.others(FAR), cluster[FAR]):
            write_new(Path(cluster.lab.path(host.number, KEY_FILE)), KEY)
            start(cluster, host, (codes or {}).get(host.number))
            cluster.wait_until_known()
        cluster.start_apps("web")
        yield cluster, relay


def assert_no_events(cluster, since):
    assert told(cluster.changes_within(QUIET_SECONDS, since)) == {}
    cluster.wait_until_known()
    assert told(cluster.changes(since)) == {}


def assert_single_return(cluster):
    far, near = names([cluster[FAR]], ["web"]), names(cluster.others(FAR), ["web"])
    across = {host: near if host.number == FAR else far for host in cluster.hosts}
    cluster.lab.isolate(FAR)
    until(lambda: not any(it.app.shown() & across[it] for it in across), "the removals")
    healed = now()
    cluster.lab.heal()
    until(lambda: all(it.app.shown() == far | near for it in across), "the return")

    assert_no_events(cluster, now())
    assert {node: sorted(seen) for node, seen in told(cluster.changes(healed)).items()} == {
        host.node: [("added", name, "node-returned") for name in sorted(instances)]
        for host, instances in across.items()
    }


def assert_first_answer_is_complete(cluster, host):
    host.agent.line("^ready ")
    nodes = {it.node for it in host.disco.list("web")}
    assert nodes >= {it.node for it in cluster.others(host.number)}


def assert_quiet_restart(cluster, host, code=None, *, killed=False):
    since = now()
    if killed:
        host.kill_agent()
        time.sleep(RESTART_SECONDS)
    else:
        host.stop_agent()
    start(cluster, host, code)
    if killed:
        assert_first_answer_is_complete(cluster, host)
    cluster.wait_until_known()
    host.disco.register("marker", id="last", static=True)  # follows all restored instances
    marker = f"marker/last@{host.node}"
    for other in cluster.others(host.number):
        other.app.wait_for("added", marker)
        assert [(it.kind, it.name) for it in other.app.changes(since)] == [("added", marker)]


def assert_quiet_rotation(cluster, directory):
    since, new = now(), ClusterKey.new()
    write_new(directory / "new.key", new)
    discoctl = [sys.executable, "-m", "discoagent.cli", "--socket", cluster.lab.path(1, SOCKET)]
    steps = {"install": directory / "new.key", "use": new.fingerprint, "remove": KEY.fingerprint}
    for step in steps.items():
        subprocess.run([*discoctl, "keys", *step], check=True, timeout=DEADLINE)

    assert_no_events(cluster, since)
    nodes = cluster[FAR].disco.keys()
    assert {tuple(it["installed"]) for it in nodes} == {(new.fingerprint,)}


@pytest.mark.soak  # beyond the promised round trip
@pytest.mark.parametrize(("size", "rtt_ms"), [(2, 1200), (2, 1400), (3, 1400)])
def test_a_far_member_joins_and_returns_once(size, rtt_ms):
    with joined(size, Link(rtt_ms)) as (cluster, _):
        assert not [it for host in cluster.hosts for it in host.app.changes() if it.kind != "added"]
        assert_single_return(cluster)


@pytest.mark.soak
def test_a_far_member_joins_with_its_second_key():
    """As during a rotation, the first handshake fails."""
    with Cluster(2) as cluster:
        cluster.lab.move_behind(Link(1400), FAR)
        other = ClusterKey.new()
        for host, keys in zip(cluster.hosts, ((KEY, other), (other, KEY)), strict=True):
            path = Path(cluster.lab.path(host.number, KEY_FILE))
            path.touch(0o600)
            path.write_text("".join(it.to_text() for it in keys))
            start(cluster, host)
            cluster.wait_until_known()
        cluster.start_apps("web")

        assert_no_events(cluster, now())


@pytest.mark.soak
@pytest.mark.parametrize("restarted", [1, FAR])
def test_a_restart_across_a_far_link_causes_no_event(restarted):
    with joined(3, Link(1400)) as (cluster, _):
        assert_quiet_restart(cluster, cluster[restarted])


@pytest.mark.soak
@pytest.mark.parametrize("crashed", [1, FAR])
@pytest.mark.parametrize("rtt_ms", [800, 1200, 1400])
def test_a_crash_across_a_far_link_causes_no_event(rtt_ms, crashed):
    with joined(2, Link(rtt_ms)) as (cluster, _):
        assert_no_events(cluster, now())  # until the handshakes are over, and heartbeats arrive
        assert_quiet_restart(cluster, cluster[crashed], killed=True)


@pytest.mark.soak
@pytest.mark.timeout(900)
@pytest.mark.parametrize("crashed", [1, FAR])
@pytest.mark.parametrize("size", [2, 3])
def test_ten_crashes_across_a_far_link_cause_no_event(size, crashed):
    """The agent is often back before the first dial arrives, so its port never refuses."""
    with joined(size, Link(1300)) as (cluster, _):
        since, host = now(), cluster[crashed]
        for _ in range(10):
            assert_no_events(cluster, since)  # until the handshakes are over
            host.kill_agent()
            time.sleep(RESTART_SECONDS)
            start(cluster, host)
            assert_first_answer_is_complete(cluster, host)
            cluster.wait_until_known()
        assert_no_events(cluster, since)


@pytest.mark.release_only
@pytest.mark.parametrize(
    ("size", "rate", "instances", "restarted"),
    [(2, 200e3, 220, FAR), soak(5, 1e6, 350, FAR), soak(3, 250e3, 350, 1)],
)
def test_a_restart_across_a_narrow_link_causes_no_event(size, rate, instances, restarted):
    """The transfer takes longer than `restart_grace`."""
    with joined(size, Link(20)) as (cluster, relay):
        for number in range(instances):
            cluster[restarted].disco.register("large", id=str(number), tags=LARGE, static=True)
        total = instances + size
        until(lambda: all(len(it.app.shown()) == total for it in cluster.hosts), "all instances")
        relay.shape(Link(80, bits_per_second=rate))

        assert_quiet_restart(cluster, cluster[restarted])


@pytest.mark.parametrize(("size", "rtt_ms"), [(2, 700), soak(3, 600), soak(3, 800)])
def test_a_key_rotation_causes_no_event(size, rtt_ms, tmp_path):
    with joined(size, Link(rtt_ms)) as (cluster, _):
        assert_quiet_rotation(cluster, tmp_path)


@pytest.mark.soak
@pytest.mark.parametrize("old_host", [1, FAR])
def test_mixed_with_the_previous_release(old_host, tmp_path, tmp_path_factory):
    codes = {old_host: Code(checkout(PREVIOUS, tmp_path_factory.mktemp("old")), PREVIOUS.version)}
    with joined(2, Link(300, bits_per_second=1e6), codes) as (cluster, _):
        assert_single_return(cluster)
        assert_quiet_restart(cluster, cluster[FAR], codes.get(FAR))
        until(lambda: "marker/last@h2" in cluster[FAR].app.shown(), "the watch to resume")
        assert_quiet_rotation(cluster, tmp_path)

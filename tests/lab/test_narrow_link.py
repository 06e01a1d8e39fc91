"""A newcomer behind a link of 1 Mbit/s, which a download shares, is sent its state only once."""

import re
import sys

import pytest

from tests.lab.cluster import Cluster
from tests.lab.netlab import NetLab
from tests.lab.waiting import until
from tests.processes import Running
from tests.releases.known import PREVIOUS, checkout
from tests.releases.running import Code

pytestmark = pytest.mark.lab

SOAK = (pytest.mark.soak, pytest.mark.timeout(900))
NEWCOMER = 3
LARGE = [f"{number:02}" + "x" * 50 for number in range(40)]  # 2 KB of tags
# Counted behind the queue: what it drops is TCP's matter, and depends on the congestion control.
COUNT_ANSWERS = """table inet answers {
    chain arrived {
        type filter hook input priority 0
        tcp sport 7800 counter
    }
}"""
SERVE = """
import socket
with socket.create_server(("", 8000)) as server:
    print("listening", flush=True)
    end, _ = server.accept()
    while True:
        end.sendall(bytes(65536))
"""
DOWNLOAD = f"""
import socket
with socket.create_connection(("{NetLab.ipv4(1)}", 8000)) as end:
    end.recv(100_000, socket.MSG_WAITALL)
    print("downloading", flush=True)
    while end.recv(65536):
        pass
"""


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return Code(checkout(PREVIOUS, tmp_path_factory.mktemp("old")), PREVIOUS.version)


def start(cluster, host, code=None):
    host.start_with("--insecure", "--bind", host.endpoint, "--join", cluster.seeds[0], code=code)


def answers_until_ready(cluster, instances):
    """Let the newcomer join; return the bytes that were sent to it, and its log."""

    def sent():
        table = cluster.lab.run(NEWCOMER, ["nft", "list", "table", "inet", "answers"])
        return int(re.search(r"bytes (\d+)", table)[1])

    newcomer, before = cluster[NEWCOMER], sent()
    start(cluster, newcomer)
    log = newcomer.agent.lines
    until(lambda: any("ready node=" in line for line in log), "the newcomer to be ready", 600)
    assert len(newcomer.listing()) == instances
    return sent() - before, log


def narrow_sync(old, counts, tags):
    """Return the bytes of a sync as a multiple of those over a wide link, and the newcomer's log.

    The seed runs the previous release. Both hosts hold all instances, so each could be asked.
    """
    with Cluster(NEWCOMER) as cluster:
        lab = cluster.lab
        lab.run(NEWCOMER, ["nft", "-f", "-"], COUNT_ANSWERS)
        for host, code, count in zip(cluster.others(NEWCOMER), (old, None), counts, strict=True):
            start(cluster, host, code)
            cluster.wait_until_known()
            for number in range(count):
                host.disco.register("web", id=str(number), tags=tags, static=True)
        until(lambda: all(len(it.listing()) == sum(counts) for it in cluster.running()), "one view")
        state, _ = answers_until_ready(cluster, sum(counts))
        cluster[NEWCOMER].leave()
        cluster[NEWCOMER].lose_state()

        lab.narrow(NEWCOMER, 1_000_000, queue_ms=400)
        with Running(lab.command(1, [sys.executable, "-c", SERVE])) as server:
            server.line("listening")
            with Running(lab.command(NEWCOMER, [sys.executable, "-c", DOWNLOAD])) as download:
                download.line("downloading")
                sent, log = answers_until_ready(cluster, sum(counts))
                server.kill()
        print(f"{sent:,} bytes were sent for a state of {state:,}", *log, sep="\n")
        return sent / state, log


@pytest.mark.release_only
@pytest.mark.parametrize(
    ("counts", "tags"),
    [((260, 260), LARGE), pytest.param((10_000, 10_000), ["x" * 20], marks=SOAK)],
    ids=["two full chunks", "20,000 instances"],
)
def test_a_sync_beside_a_download(old, counts, tags):
    ratio, log = narrow_sync(old, counts, tags)

    assert ratio <= 1.5
    assert [it for it in log if re.search("not ready yet: .* arrive from h1.* kbit/s", it)]
    assert not [it for it in log if "MTU" in it]

"""Two real agents across far and narrow links, as one cluster and as two datacenters (root).

The floor of each time is the link's round trip. `--case` selects the links.
"""

import statistics
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from discoagent import Disco
from discoagent.client import Spec
from discoagent.model.cluster_key import ClusterKey, write_new
from tests.benchmarks.kit.report import row, title
from tests.lab import netlab
from tests.lab.cluster import Cluster
from tests.lab.relay import Link, Relay
from tests.lab.sites import CLUSTER_KEY, CONFIG, WAN_KEY, wan_address
from tests.lab.waiting import DEADLINE, until

CASES = {
    "80ms": Link(80),
    "300ms": Link(300),
    "lossy": Link(300, jitter_ms=20, loss_percent=1),
    "narrow": Link(80, bits_per_second=1e6),
    "1400ms": Link(1_400),
}
INSTANCES = 2_000
SAMPLES = 5
BURST_MESSAGES, MESSAGE_BYTES = 32, 8_200
IDLE_SECONDS = 10.0


def main(*, cases: Sequence[str] = (*CASES,), seconds: float | None = None) -> None:
    """Measure each link. `seconds` is the duration of the idle measurements."""
    if lacking := netlab.missing():
        sys.exit(f"no lab can be made here, missing: {', '.join(lacking)}")
    for name in cases:
        title(f"links, {name}: {CASES[name]}")
        for measure in (one_cluster, two_datacenters):
            with Cluster(2) as cluster:
                relay = cluster.lab.move_behind(CASES[name], 2)
                measure(cluster, relay, CASES[name].rtt_ms / 1000, seconds or IDLE_SECONDS)


def one_cluster(cluster: Cluster, relay: Relay, rtt: float, idle_seconds: float) -> None:
    """Measure a join, changes, broadcasts and the idle traffic."""
    near, far = cluster.hosts
    _write_key(cluster, CLUSTER_KEY, 1, 2)
    _start(cluster, 1, "")
    _fill(near.disco)
    _start(cluster, 2, f'join = ["{near.endpoint}"]')
    ready = far.disco.status()["uptime_ms"] / 1000
    assert len(far.disco.list("large")) == INSTANCES
    _show(f"a newcomer is ready, with {INSTANCES:,} instances", ready, rtt)

    with far.disco.watch("job", timeout=DEADLINE) as events:
        next(events)

        def change(number: int) -> None:
            near.disco.register("job", id=str(number))
            assert next(events).instance.id == str(number)

        _show("a change arrives", _median_seconds(change, rtt), rtt)
    _show_idle("an idle member, both directions", relay, idle_seconds)

    with far.disco.listen("news", timeout=DEADLINE) as messages:

        def send(count: int, size: int) -> None:
            for _ in range(count):
                near.disco.broadcast("news", "said", {"text": "x" * size})
            assert all(next(messages).kind == "message" for _ in range(count))

        _show("a single broadcast arrives", _median_seconds(lambda _: send(1, 100), rtt), rtt)
        began = time.monotonic()
        send(BURST_MESSAGES, MESSAGE_BYTES)
        _show("a burst of 256 KiB of broadcasts arrives", time.monotonic() - began, rtt)


def two_datacenters(cluster: Cluster, relay: Relay, rtt: float, idle_seconds: float) -> None:
    """Measure the idle traffic and the first queries, with one gateway at each site."""
    _write_key(cluster, WAN_KEY, 1, 2)
    for own, other in ((1, 2), (2, 1)):
        _write_key(cluster, CLUSTER_KEY, own)
        settings = f"""datacenter = "dc{own}"
            [gateway]
            listen = "{wan_address(cluster[own])}"
            key_file = "{WAN_KEY}"
            export = ["*"]
            remote = [{{ name = "dc{other}", addresses = ["{wan_address(cluster[other])}"] }}]"""
        _start(cluster, own, settings)
    _fill(cluster[2].disco)
    cluster[2].disco.register("small", port=80)
    until(
        lambda: all(it.disco.datacenters()[-1].state == "reachable" for it in cluster.hosts),
        "the gateways to connect",
    )
    _show_idle("an idle pair of gateways, both directions", relay, idle_seconds)
    socket = cluster.lab.path(1, cluster[1].disco.status()["socket"])
    with Disco(socket, timeout=DEADLINE) as disco:
        for service, count in (("small", 1), ("large", INSTANCES)):
            began = time.monotonic()
            assert len(disco.list(service, dc="dc2")) == count
            _show(f"a first remote query, service of {count:,}", time.monotonic() - began, rtt)


def _write_key(cluster: Cluster, path: str, *hosts: int) -> None:
    key = ClusterKey.new()
    for host in hosts:
        write_new(Path(cluster.lab.path(host, path)), key)


def _start(cluster: Cluster, number: int, settings: str) -> None:
    host = cluster[number]
    config = f'bind = "{host.endpoint}"\nkey_file = "{CLUSTER_KEY}"\n{settings}\n'
    Path(cluster.lab.path(number, CONFIG)).write_text(config)
    host.start_with("--config", CONFIG)
    until(host.is_ready, f"{host.node} to be ready")


def _fill(disco: Disco) -> None:
    disco.register_many(Spec("large", port=1 + it) for it in range(INSTANCES))


def _median_seconds(operation: Callable[[int], None], rtt: float) -> float:
    times = []
    for number in range(SAMPLES):
        began = time.monotonic()
        operation(number)
        times.append(time.monotonic() - began)
        time.sleep(rtt)  # so that the next one is not part of a stream
    return statistics.median(times)


def _show(figure: str, seconds: float, rtt: float) -> None:
    row(figure, f"{seconds:.2f} s", f"{rtt:.2f} s", ratio=seconds / rtt)


def _show_idle(figure: str, relay: Relay, seconds: float) -> None:
    before = sum(relay.delivered())
    time.sleep(seconds)
    row(figure, f"{(sum(relay.delivered()) - before) / seconds:,.0f} B/s")

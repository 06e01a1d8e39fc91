"""The addresses of instances after their node has got another one."""

import signal

import pytest

from tests.agent.harness import Cluster

STATIC = {"lifetime": ["static"]}
BEFORE, AFTER, LAST = "127.0.0.1", "127.0.0.2", "127.0.0.3"


def addresses(cluster):
    with cluster["a"].raw() as raw:
        return {it.service: it.address for it in raw.list()}


@pytest.mark.parametrize("end", [signal.SIGTERM, signal.SIGKILL], ids=lambda it: it.name)
def test_the_last_request_decides_whether_an_instance_follows(end):
    """Also a request that changed nothing visible, because it named the node's own address."""
    with Cluster("a") as cluster:
        with cluster["a"].raw() as raw:
            for service in ("follows", "updated", "repeated"):
                raw.register(service, **STATIC)
            for service in ("given", "released", "reused"):
                raw.register(service, address=BEFORE, **STATIC)
            raw.register("lease", address=BEFORE, lifetime=["lease", 600_000])
            raw.register("process", address=BEFORE, id="p")
            raw.register("later", address=AFTER, **STATIC)
            raw.ask("deregister", id="reused/reused")
            raw.register("reused", id="reused")
            raw.ask("update", id="follows/follows", port=80)
            raw.register("released", **STATIC)
            raw.register("repeated", address=BEFORE, **STATIC)
            raw.ask("update", id="updated/updated", address=BEFORE)
        stay = dict.fromkeys(("given", "updated", "repeated", "lease", "process"), BEFORE)

        for address in (AFTER, LAST):
            cluster["a"].stop(end)
            cluster.start("a", bind=f"{address}:0")

            follow = dict.fromkeys(("follows", "released", "reused"), address)
            assert addresses(cluster) == {**stay, **follow, "later": AFTER}

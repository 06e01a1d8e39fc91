"""An agent of the previous release takes over the key that the key files have chosen."""

import pytest

from discoagent.model.cluster_key import ClusterKey
from tests.releases.known import PREVIOUS
from tests.releases.running import KEY, TODAY, Site
from tests.waiting import wait_until

pytestmark = pytest.mark.releases


def test_a_new_host_keeps_the_key_of_the_files(code_of):
    installed, latest = ClusterKey(b"1" * 32), ClusterKey(b"2" * 32)
    with Site(keyed=True) as site:
        a, b = site.cluster(TODAY, TODAY)
        a.ask("change-keys", action="install", key=installed.word)
        for action, key in (("use", installed), ("remove", KEY)):
            change = {"action": action, "key": key.fingerprint}
            wait_until(lambda: not a.ask("change-keys", **change)["lagging"])  # noqa: B023
        for keys in ((installed, latest), (latest, installed), (latest,)):
            (site.directory / "cluster.key").write_text("".join(it.to_text() for it in keys))
            for host in (a, b):
                host.ask("reload")
        for host in (a, b):
            wait_until(lambda: not any(it["lags"] for it in host.ask("keys")["nodes"]))  # noqa: B023

        new = site.host("new").start(code_of(PREVIOUS), "--join", a.bind)
        new.agent.line(f"cluster key: .*{installed.fingerprint}")  # it has got the ring

        assert new.ask("status")["key"] == latest.fingerprint

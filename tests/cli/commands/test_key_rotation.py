"""`discoctl keys` in a rotation during which a host is off."""

from collections.abc import Iterator

import pytest

from discoagent.cli.commands import keys
from discoagent.model.cluster_key import ClusterKey, write_new
from tests.agent.keyed import KEY, KeyedCluster
from tests.cli.ctl import Answer, Ask
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

OLD, NEW = KEY.fingerprint, ClusterKey(b"n" * 32)


@pytest.fixture
def cluster() -> Iterator[KeyedCluster]:
    with KeyedCluster("a", "b", "c") as running:
        write_new(running.directory / "new.key", NEW)
        yield running


def run(ask: Ask, cluster: KeyedCluster, *arguments: str) -> Answer:
    return ask("--socket", cluster["a"].socket, *arguments)


def use_new_key(ask: Ask, cluster: KeyedCluster) -> None:
    assert run(ask, cluster, "keys", "install", str(cluster.directory / "new.key")).code == 0
    assert run(ask, cluster, "keys", "use", NEW.fingerprint).code == 0
    wait_until(lambda: run(ask, cluster, "keys", "status").code == 0)


@pytest.mark.parametrize(("state", "said"), [("left", "c has left"), ("down", "c is down")])
def test_an_absent_node_holds_the_removal_up(ask, cluster, monkeypatch, state, said):
    if state == "left":
        with cluster["c"].raw() as at_c:
            at_c.ask("leave")
    else:
        cluster["c"].kill()
    with cluster["a"].raw() as at_a:
        wait_until(lambda: at_a.states()["c"] == state)
    assert run(ask, cluster, "keys", "status").err == ""  # there is nothing to remove
    use_new_key(ask, cluster)
    monkeypatch.setattr(keys, "PATIENCE", 0)

    status = run(ask, cluster, "keys", "status", "-o", "json")
    refused = run(ask, cluster, "keys", "remove", OLD, "-o", "json")

    assert (status.code, [it["node"] for it in status.json]) == (0, ["a", "b"])
    assert (refused.code, refused.json) == (5, {"key": OLD, "lagging": ["c"]})
    for text in (status.err, refused.err):
        assert all(it in text for it in (said, "wait", "discoctl forget c", "--force"))

    assert run(ask, cluster, "forget", "c").code == 0
    assert run(ask, cluster, "keys", "status").err == ""
    assert run(ask, cluster, "keys", "remove", OLD).code == 0


def test_a_key_that_only_other_nodes_still_have(ask, cluster):
    use_new_key(ask, cluster)
    (cluster.directory / "cluster.key").write_text(NEW.to_text())
    assert run(ask, cluster, "reload").code == 0

    unusable = run(ask, cluster, "keys", "use", OLD)
    assert (unusable.code, "b, c" in unusable.err) == (1, True)
    assert run(ask, cluster, "keys", "remove", OLD[:6]).code == 0

    def installed():
        return [it["installed"] for it in run(ask, cluster, "keys", "status", "-o", "json").json]

    wait_until(lambda: installed() == [[NEW.fingerprint]] * 3)
    assert run(ask, cluster, "keys", "remove", OLD).code == 1


class FarNode:
    """A client and a clock. The node `far` lags until `catches_up_at`."""

    def __init__(self, rtt_ms, catches_up_at):
        self.node, self.rtt_ms, self.catches_up_at, self.now = "far", rtt_ms, catches_up_at, 0

    def monotonic(self):
        return self.now

    def sleep(self, seconds):
        self.now += seconds

    def members(self):
        return [self]

    def change_keys(self, *_, force):
        return {"lagging": [self.node] * (self.now < self.catches_up_at)}


@pytest.mark.parametrize(
    ("rtt_ms", "catches_up_at", "waited"), [(None, 9, 5), (0.2, 9, 5), (800, 9, 9), (9e6, 99, 35)]
)
def test_the_wait_for_a_node_grows_with_its_round_trip(monkeypatch, rtt_ms, catches_up_at, waited):
    far = FarNode(rtt_ms, catches_up_at)
    monkeypatch.setattr(keys, "time", far)

    found = keys._changed(far, "remove", OLD, force=False)

    assert far.now == pytest.approx(waited, abs=0.5)
    assert found["lagging"] == ["far"] * (waited < catches_up_at)

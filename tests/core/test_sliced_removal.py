"""The metas of a node that is down or has left are removed in slices."""

from dataclasses import replace

import pytest

from discoagent.core import index
from discoagent.core.effects import DialOutcome, EventKind
from discoagent.core.entry import GATEWAY, Entry, Kind
from discoagent.core.messages import Parting
from tests.core.cluster import Cluster
from tests.core.vocabulary import DEREGISTERED, LEFT, OWNER, UPDATED, B, entry, record

SLICE = 3
READER = Entry(Kind.PRESENCE, "channels:app:readers", "worker", OWNER, b"v1")
METAS = [Entry(Kind.PRESENCE, f"all:{n // 20}", f"{n:02}", OWNER, b"v1") for n in range(100)]


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Cluster:
    monkeypatch.setattr(index, "REMOVAL_SLICE", SLICE)
    cluster = Cluster()
    cluster.start("a")
    cluster.start("b", "a")
    cluster.put("b", entry(), READER, *METAS)
    cluster.wait(2)
    return cluster


def metas(cluster: Cluster) -> list[Entry]:
    """Return the metas that a lists, which must agree with its events."""
    cluster.check()
    return [it.entry for it in cluster.running["a"].lookup(Kind.PRESENCE)]


def take_down(cluster: Cluster) -> None:
    cluster.kill("b")
    while cluster.running["a"].contact("b") is not None:
        cluster.tick()


def test_instances_and_channel_readers_go_first(cluster: Cluster) -> None:
    take_down(cluster)

    assert cluster.shown("a") == []
    assert metas(cluster) == METAS[SLICE:]


def test_all_queries_agree_after_each_slice(cluster: Cluster) -> None:
    a, last = cluster.running["a"], METAS[-1]
    before = a.position("b")
    take_down(cluster)

    for removed in range(SLICE, len(METAS), SLICE):
        assert metas(cluster) == [it for _, it in a.everything()] == METAS[removed:]
        assert len(a.some(Kind.PRESENCE, last.name, None, 1)) == 1
        assert [it.entry for it in a.find(Kind.PRESENCE, last.id)] == [last]
        assert a.find(Kind.PRESENCE, METAS[0].id, METAS[0].name) == []
        assert (a.position("b"), a.steps_since("b", before)) == ((1, 0), None)
        assert B in a.vector()
        assert a.has_leftovers
        cluster.run("a", a.remove_slice())

    assert (metas(cluster), a.position("b"), a.has_leftovers) == ([], None, False)
    assert {it.cause.word for it in cluster.events["a"] if it.before} == {"node-down"}


def test_a_leave_is_sliced_and_keeps_its_cause(cluster: Cluster) -> None:
    cluster.run("b", cluster.running["b"].depart(Parting.LEAVE, LEFT, cluster.now))
    assert metas(cluster) == METAS

    cluster.wait(10)

    assert metas(cluster) == []
    assert {it.cause for it in cluster.events["a"] if it.before} == {LEFT}


def test_a_return_ends_the_removal(cluster: Cluster) -> None:
    b, changed = cluster.running["b"], replace(METAS[-2], body=b"v2")
    take_down(cluster)

    cluster.running["b"], cluster.dials["b"] = b, DialOutcome.OPEN
    cluster.run("b", b.withdraw(METAS[-1].key, DEREGISTERED, cluster.now))
    cluster.put("b", changed)
    cluster.wait(10)

    assert metas(cluster) == [*METAS[:-2], changed, READER]
    untouched = [it.kind for it in cluster.events["a"] if METAS[-3] in (it.entry, it.before)]
    assert untouched == [EventKind.ADDED]


def test_a_new_incarnation_inherits_no_leftovers(cluster: Cluster) -> None:
    take_down(cluster)

    cluster.start("b", "a", incarnation=2, settled=False)
    cluster.put("b", METAS[-1])

    assert metas(cluster) == [METAS[-1]]
    assert not cluster.running["a"].has_leftovers


def test_forgetting_the_node_removes_the_rest(cluster: Cluster) -> None:
    take_down(cluster)

    cluster.run("a", cluster.running["a"].forget("b", UPDATED, cluster.now))

    assert metas(cluster) == []


def test_a_gateway_removes_all_at_once(cluster: Cluster) -> None:
    gateway = replace(record(), features=(GATEWAY,))
    cluster.run("a", cluster.running["a"].update_record(gateway, UPDATED, cluster.now))

    take_down(cluster)

    assert metas(cluster) == []

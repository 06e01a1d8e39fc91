"""Quarantine: the changes of a node with too many entries are ignored for a while."""

from dataclasses import replace

import pytest

from discoagent.core.entry import Entry
from discoagent.core.limits import CHUNK_ENTRIES_MAX, QUARANTINE
from discoagent.core.ring import Ring
from tests.core.cluster import Cluster
from tests.core.vocabulary import DEREGISTERED, entry

FEW = [entry(str(number)) for number in range(3)]
MORE = [entry(f"more-{number}") for number in range(3)]


def shown(cluster: Cluster) -> list[str]:
    """Return the ids of the instances that b shows."""
    return [it.id for _, it in cluster.shown("b")]


@pytest.fixture
def cluster() -> Cluster:
    """Return a and b, which accepts four entries of a node."""
    cluster = Cluster()
    cluster.start("a")
    cluster.put("a", *FEW)
    b = cluster.start("b", "a")
    b._members.budgets = replace(b._members.budgets, node_entries=4)
    cluster.wait(1)
    return cluster


def deregister(cluster: Cluster, entries: list[Entry]) -> None:
    """Remove the entries that are too many."""
    a = cluster.running["a"]
    for each in entries:
        cluster.run("a", a.withdraw(each.key, DEREGISTERED, cluster.now))


def test_a_node_with_too_many_entries(cluster: Cluster) -> None:
    """Its entries stay as they are until it has fewer again, and the quarantine is over."""
    cluster.put("a", *MORE)
    deregister(cluster, MORE)
    cluster.put("a", entry("3"))
    cluster.wait(QUARANTINE / 2)

    assert shown(cluster) == ["0", "1", "2"]
    assert cluster.running["b"].counters["quarantined"] == 1

    cluster.wait(QUARANTINE / 2 + 5)
    assert shown(cluster) == ["0", "1", "2", "3"]
    cluster.check()


def test_pages_of_too_many_entries(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """A scan ends as soon as it has more entries than the node may have."""
    cluster.lose = lambda *_: True
    cluster.put("a", *MORE)
    cluster.lose = lambda *_: False
    monkeypatch.setattr(Ring, "since", lambda *_: None)
    cluster.wait(5)

    assert shown(cluster) == ["0", "1", "2"]
    assert cluster.running["b"].counters["quarantined"] == 1


def test_a_node_that_stays_over_its_budget(cluster: Cluster) -> None:
    """It gets no further entries in at the end of each quarantine."""
    for turn in range(3):
        cluster.put("a", *(entry(f"{turn}-{number}") for number in range(3)))
        cluster.wait(QUARANTINE + 5)

    assert shown(cluster) == ["0", "1", "2"]


def test_a_node_that_was_far_over_its_budget(cluster: Cluster) -> None:
    """Its present entries count, although the first chunk of its changes has too many."""
    many = [entry(f"many-{number}") for number in range(CHUNK_ENTRIES_MAX - 100)]
    cluster.put("a", *many)
    deregister(cluster, [*many, FEW[0]])
    cluster.wait(QUARANTINE + 5)

    assert shown(cluster) == ["1", "2"]
    cluster.check()


def test_owners_count_as_bytes(cluster: Cluster) -> None:
    """Each entry of a hostile node may have an owner of its own, with kilobytes."""
    b = cluster.running["b"]
    b._members.budgets = replace(b._members.budgets, node_bytes=4_000)
    cluster.put("a", replace(entry("3"), owner=bytes(4_000)))

    assert shown(cluster) == ["0", "1", "2"]


def test_a_small_node_beside_full_memory(cluster: Cluster) -> None:
    """Nodes that use up the memory do not get a small one quarantined."""
    b = cluster.running["b"]
    b._members.stored += b._members.budgets.memory
    cluster.put("a", entry("3"))

    assert shown(cluster) == ["0", "1", "2", "3"]

"""`doctor` reports peers with another timing."""

import pytest

from discoagent.agent.operator.timings import examine_timings
from discoagent.core.effects import NodeState
from discoagent.core.entry import MemberRecord, ReplicaId
from discoagent.core.member_reports import MemberView
from discoagent.core.names import is_name
from discoagent.core.timing import Timing, timing_feature
from tests.agent.harness import Cluster
from tests.waiting import wait_until


def peer(node, *features, state=NodeState.ALIVE):
    record = MemberRecord(f"{node}:1", "0", features=features)
    return MemberView(ReplicaId(node, 1), record.endpoint, state, 0, 0.0, record)


def texts(*peers):
    return [it.text for it in examine_timings(Timing(), peers)]


def test_the_feature_is_a_name_that_peers_accept():
    assert timing_feature(Timing()) == "timing.1000.2000.4000.15000"
    assert is_name(timing_feature(Timing(1e300, 1e300, 1e300, 1e308)))


def test_each_setting_that_differs_is_one_finding():
    large = [peer(f"n{it}", "gateway", "timing.1000.2500.4000.60000") for it in range(7)]

    assert texts(*large, peer("b", "timing.1000.2000.4000.0", state=NodeState.RESTARTING)) == [
        "`timing.suspect_after` is 2s here, but 2.5s on n0, n1, n2, n3, n4 and 2 more",
        "`timing.restart_grace` is 15s here, but 0s on b; 60s on n0, n1, n2, n3, n4 and 2 more",
    ]


def test_many_values_are_cut():
    (text,) = texts(*(peer(f"n{it}", f"timing.1000.2000.4000.{it}000") for it in range(20, 99)))

    assert text.endswith("22s on n22; other values elsewhere")


@pytest.mark.parametrize(
    "other",
    [
        peer("same", "timing.1000.2000.4000.15000"),
        peer("earlier-release"),
        peer("short", "timing.1.2.3"),
        peer("long", "timing.1.2.3.4.5"),
        peer("negative", "timing.1.2.3.-4"),
        peer("down", "timing.1.2.3.4", state=NodeState.DOWN),
        MemberView(ReplicaId("no-record", 1), "b:1", NodeState.ALIVE, 0, 0.0, None),
    ],
    ids=lambda it: it.replica.node,
)
def test_no_finding(other):
    assert texts(other) == []


def test_real_agents_report_it_until_the_timing_is_the_same():
    def found(agent):
        return [it[1:3] for it in agent.findings() if it[0] == "timing"]

    with Cluster("a") as cluster:
        b = cluster.start("b", settings={"timing.restart_grace": "1m"})
        warning = ("warning", "`timing.restart_grace` is 15s here, but 60s on b")
        wait_until(lambda: found(cluster["a"]) == [warning])

        b.stop()
        cluster.start("b")
        wait_until(lambda: found(cluster["a"]) == [])

"""To which peer, and to which of its sockets, the kernel's counts are attributed."""

import pytest

from discoagent.mesh import traffic
from discoagent.mesh.traffic import Traffic, TrafficGauge, _Connection, _Counts

ROUTER, PUBLISHER, EPHEMERAL = 7800, 7801, 40000
B, C = ("10.0.0.2", ROUTER), ("10.0.0.3", ROUTER)
FROM_B = (B[0], EPHEMERAL)


@pytest.mark.parametrize(
    ("connection", "expected"),
    [
        (_Connection(EPHEMERAL, B), Traffic(received=500)),
        (_Connection(ROUTER, FROM_B), Traffic(delivered=40, answer_is_stuck=True)),
        (_Connection(PUBLISHER, FROM_B), Traffic(heartbeats_lost=3)),
    ],
    ids=["dealer", "router", "publisher"],
)
def test_each_socket_counts_only_for_its_own_purpose(monkeypatch, connection, expected):
    counts = iter([_Counts(0, 1, 10, 100), _Counts(2, 4, 50, 600)])
    monkeypatch.setattr(traffic, "_connections", lambda _: [(connection, next(counts))])
    gauge = TrafficGauge(ROUTER)

    assert gauge.measure([B, C]) == {B: Traffic(), C: Traffic()}
    assert gauge.measure([B, C]) == {B: expected, C: Traffic()}

"""How long `keys use` and `keys remove` wait for a node that lags."""

from types import SimpleNamespace

import pytest

from discoagent.cli.commands import keys


class Cluster:
    """A client and a clock. The node h2 lags for `lags` seconds, and is unconnected in `gap`."""

    def __init__(self, rtt_ms, lags, gap):
        self.now = 0.0
        self._rtt_ms, self._lags, self._gap = rtt_ms, lags, gap

    def monotonic(self):
        return self.now

    def sleep(self, seconds):
        self.now += seconds

    def change_keys(self, action, key, *, force):
        return {"key": key, "lagging": ["h2"] if self.now < self._lags else []}

    def members(self):
        connected = not self._gap[0] <= self.now < self._gap[1]
        return [SimpleNamespace(node="h2", rtt_ms=self._rtt_ms if connected else None)]


@pytest.mark.parametrize(("rtt_ms", "lagging"), [(700, []), (1, ["h2"])])
def test_a_node_that_reconnects_as_the_patience_ends(rtt_ms, lagging, monkeypatch):
    """A far node gets more time, although it has no round trip at that moment."""
    cluster = Cluster(rtt_ms, lags=keys.PATIENCE + 3, gap=(keys.PATIENCE - 1, keys.PATIENCE + 1))
    monkeypatch.setattr(keys, "time", cluster)

    assert keys._changed(cluster, "remove", "0eb9", force=False)["lagging"] == lagging

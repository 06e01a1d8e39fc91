"""The cluster of these tests."""

import pytest

from tests.agent.traffic.ruled import Site
from tests.agent.virtual.agents import virtual_hosts


@pytest.fixture
def site(monkeypatch):
    """Three agents on virtual time. `h1` has `api` with the tag blue, and `h2` with green."""
    with virtual_hosts(monkeypatch) as hosts:
        made = Site(hosts)
        for node in ("ops", "h1", "h2"):
            made.add(node)
        made.register("h1", tags=["blue"])
        made.register("h2", tags=["green"])
        hosts.wait(5.0)
        yield made

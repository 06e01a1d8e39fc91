"""The cluster of these tests."""

import pytest

from discoagent.agent.traffic import own_instances
from discoagent.core.effects import DialOutcome
from discoagent.model.check import Check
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


@pytest.fixture
def listening(monkeypatch):
    """The ports that accept connections. With None among them, no port can be tried."""
    ports = set()

    async def outcome(address, _until):
        if None in ports:
            return None
        return DialOutcome.OPEN if address.port in ports else DialOutcome.REFUSED

    monkeypatch.setattr(own_instances, "try_unseen", outcome)
    return ports


@pytest.fixture
def checked(site):
    """The same site with active checks, which `until_boot` needs."""
    for node in ("h1", "h2"):
        site.register(node, checks=[Check.http("/health", "1s", fall=1).packed()])
    site.wait(2.0)
    return site

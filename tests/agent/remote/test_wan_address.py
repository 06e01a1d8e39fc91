"""A gateway whose host lacks the address of `listen`. `tests/lab` lets the address come and go."""

import pytest

from discoagent.agent.host.wan_address import check_wan_address
from discoagent.config.config import Config
from discoagent.config.datacenters import GatewaySettings
from discoagent.model.cluster_key import ClusterKey, write_new
from discoagent.system import network
from tests.agent.harness import scratch_directory, start_agent

pytestmark = pytest.mark.thorough

LACKED = "does not have the address 192.0.2.1"
GATEWAY = 'gateway = { key_file = "wan.key", listen = "192.0.2.1:7802" }'


@pytest.fixture
def config():
    with scratch_directory() as directory:
        write_new(directory / "wan.key", ClusterKey.new())
        (directory / "agent.toml").touch(0o644)
        yield directory / "agent.toml"


def test_the_agent_starts_and_warns(config):
    config.write_text(GATEWAY)
    with start_agent(config.parent, arguments=["--config", str(config)]) as agent:
        assert agent.status()["ready"]
        assert "no other datacenter can read this gateway" in agent.logged(LACKED)
        assert [it[:2] for it in agent.findings() if LACKED in it[2]] == [("gateways", "warning")]


async def test_a_host_name_is_waited_for(monkeypatch):
    async def resolve(endpoint):
        return [endpoint._replace(host="192.0.2.1")]

    monkeypatch.setattr(network, "resolve", resolve)
    gateway = GatewaySettings(key_file="wan.key", listen="gateway.test:7802")

    with pytest.raises(network.NoAddressError, match=LACKED):
        await check_wan_address(Config("n", gateway=gateway))


def test_a_reload_refuses_a_new_gateway_with_a_mistyped_address(config):
    with start_agent(config.parent, arguments=["--config", str(config)]) as agent:
        config.write_text(GATEWAY)
        with agent.raw() as asker:
            (problem,) = asker.ask("reload")["problems"]

        assert "gateway.listen: cannot listen on 192.0.2.1:7802" in problem["message"]
        assert agent.status()["gateways"] == []

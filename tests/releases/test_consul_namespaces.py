"""A service file with one of Consul's namespaces, which the previous release has accepted."""

import pytest

from tests.releases.known import PREVIOUS
from tests.releases.running import TODAY, Site

pytestmark = pytest.mark.releases


def test_its_instance_stays_listed_after_the_upgrade(code_of, tmp_path):
    (tmp_path / "agent.toml").touch()
    (tmp_path / "services.d").mkdir()
    file = tmp_path / "services.d" / "cart.json"
    file.write_text('{"service": {"name": "cart", "port": 80, "namespace": "prod"}}')
    with Site() as site:
        site.flags += ["--config", str(tmp_path / "agent.toml")]
        host = site.host("a").start(code_of(PREVIOUS))
        assert host.names() == {"cart/cart@a"}

        for _ in range(2):
            host.stop()
            host.start(TODAY)

            (problem,) = host.ask("reload")["problems"]
            assert "Namespace: must be `default`" in str(problem)
            assert host.names() == {"cart/cart@a"}

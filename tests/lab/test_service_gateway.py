"""The manual's set-up of a gateway, under the hardened unit on a host with a real systemd."""

import json

import pytest

from tests.lab.installed import BIN, installed
from tests.lab.waiting import until

pytestmark = pytest.mark.lab

GATEWAY = """
[gateway]
listen = "127.0.0.1:{listen}"
key_file = "/etc/discoagent/wan.key"
export = ["web"]

[[gateway.remote]]
name = "{remote}"
addresses = ["localhost:{port}"]
"""
EAST = 'node = "n"\ndatacenter = "east"\n'
WEST = 'datacenter = "west"\nbind = "127.0.0.1:7900"\nsocket = "/run/west.sock"\n'
WEST += 'state_dir = "/run/west"\n' + GATEWAY.format(listen=7902, remote="east", port=7802)


def test_a_reload_makes_a_gateway_that_reads_and_is_read():
    """West is a plain process on the same host."""
    with installed(config=EAST, tree={"/etc/west.toml": WEST}) as host:
        host.check("systemctl", "start", "discoagent")
        host.check(f"{BIN}/discoctl", "keygen", "/etc/discoagent/wan.key")
        host.check(
            "systemd-run", "-p", "Type=notify", f"{BIN}/discoagent", "--config=/etc/west.toml"
        )
        gateway = GATEWAY.format(listen=7802, remote="west", port=7902)
        host.write("/etc/discoagent/agent.toml", EAST + gateway)
        refused = host.ctl("reload")
        assert refused.returncode
        assert "wan.key" in refused.stdout + refused.stderr

        host.check("systemd-tmpfiles", "--create", "discoagent.conf")
        host.told("reload")

        def ports(*words):
            listed = host.ctl(*words, "web", "-o", "json")
            return [] if listed.returncode else [it["port"] for it in json.loads(listed.stdout)]

        west = "--socket", "/run/west.sock"
        host.told("register", "web", "--port", "1", "--static")
        host.told(*west, "register", "web", "--port", "2", "--static")
        assert until(lambda: ports("list", "--dc", "west"), "the instance of west") == [2]
        assert until(lambda: ports(*west, "list", "--dc", "east"), "the instance of east") == [1]

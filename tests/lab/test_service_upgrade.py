"""A host is upgraded and rolled back by the manual's commands, with a real pip."""

import json

import pytest

from discoagent import __version__
from tests.lab.documented import CLONES, INSTALL_WITH_PIP, STRICT_UMASK, bare_host, block
from tests.lab.local_users import KEYS, USERS, readable_secrets
from tests.manual.documents import MANUAL
from tests.releases.known import PREVIOUS, checkout

pytestmark = [pytest.mark.lab, pytest.mark.timeout(900)]

UPGRADE = block(MANUAL / "compatibility.md", "Upgrade with pip")
MORE = """
useradd --no-create-home --groups discoagent app
discoctl keygen /etc/discoagent/wan.key
echo 'gateway.key_file = "/etc/discoagent/wan.key"
gateway.listen = "127.0.0.1:7802"' > /etc/discoagent/agent.d/gateway.toml
discoctl install-units --door http
systemctl restart discoagent
systemctl enable --now discoagent-http
discoctl register kept --static
"""
OPEN_KEYS = f"chown root:discoagent {' '.join(KEYS)}; chmod 640 {' '.join(KEYS)}"  # as 0.4.0 did
OTHER_USER = """
useradd --system --no-create-home mesh
mkdir /etc/systemd/system/discoagent.service.d
printf '[Service]\\nUser=mesh\\n' > /etc/systemd/system/discoagent.service.d/user.conf
discoctl install-units
"""


def restarts_as(host):
    """Apply what a boot applies and restart; return the version of an agent that lost nothing."""
    host.do("systemd-tmpfiles --create discoagent.conf")
    host.do("systemctl restart discoagent; systemctl restart discoagent-http")
    assert host.do("discoctl list -o name").startswith("kept")
    return json.loads(host.do("discoctl status -o json"))["version"]


def test_an_upgrade_closes_the_keys_and_a_rollback_starts(tmp_path):
    """The host has one door of three. The second upgrade meets a drop-in with another user."""
    checkout(PREVIOUS, tmp_path)
    former, today = f"{CLONES}/{PREVIOUS}", f"{CLONES}/today"
    with bare_host(tmp_path) as host:
        host.do(INSTALL_WITH_PIP, former)
        host.do(MORE)
        host.do(OPEN_KEYS)
        assert readable_secrets(host) == {(user, key) for user in USERS for key in KEYS}

        host.do(STRICT_UMASK + UPGRADE, today)
        assert readable_secrets(host) == set()
        assert host.do("discoagent --check-config") == "the configuration is valid\n"
        assert restarts_as(host) == __version__

        host.do(UPGRADE, former)
        assert restarts_as(host) == PREVIOUS.version

        host.do(OTHER_USER)
        assert restarts_as(host) == PREVIOUS.version
        host.do(UPGRADE, today)
        assert host.do("discoagent --check-config") == "the configuration is valid\n"
        assert restarts_as(host) == __version__
        assert (
            host.do("stat -c %U /proc/$(systemctl show --value -p MainPID discoagent)") == "mesh\n"
        )
        assert readable_secrets(host) == set()

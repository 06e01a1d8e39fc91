"""The doors and rendered files as units, on a host with a real systemd."""

import json
from pathlib import Path
from typing import Any

import pytest

from tests.agent.health.servers import SHOP
from tests.doors import tls_door
from tests.doors.containers import mock_engine
from tests.lab.documented import block
from tests.lab.installed import BIN, Installed, installed, python
from tests.lab.waiting import until
from tests.manual.documents import MANUAL

pytestmark = pytest.mark.lab

HTTP = "discoagent-http"
URL = "http://127.0.0.1:8500/v1/instances"
TREE = {
    "/etc/resolv.conf": "nameserver 127.0.0.1\n",
    "/etc/discoagent/render/web.j2": "{% for it in service('web') %}{{ it.id }} {% endfor %}",
    "/etc/discoagent/render/web.env": "OUT=/run/web\nEXEC=cp /run/web /run/copy && touch /run/ok\n",
    "/etc/discoagent/render/once.j2": "text",
    "/etc/discoagent/render/once.env": "OUT=/run/once\nOPTIONS=--once\n",
}
WITH_TOKEN = f"""
cd /etc/discoagent
echo secret > token; chown discoagent-door token; chmod 400 token
echo 'token_file = "token"' >> agent.d/tls.toml
systemctl restart {HTTP}
"""


def asked(host: Installed, user: str, *words: str) -> Any:
    """Make a request as a user, and return the JSON of the answer."""
    return json.loads(host.check("runuser", "-u", user, "--", "curl", "-sS", *words))


def hang_up(host, unit):
    """Send SIGHUP, and wait until a new process of the unit is ready."""
    before = host.property("MainPID", unit)
    host.check("systemctl", "kill", "--signal=HUP", unit)
    until(lambda: host.property("MainPID", unit) not in (before, "0"), f"a new {unit}")
    until(lambda: host.property("SubState", unit) == "running", f"{unit} to be ready")


def stop(host, unit):
    """Stop a unit, and require that no restart is planned."""
    host.check("systemctl", "stop", unit)
    assert (host.property("SubState", unit), host.property("Result", unit)) == ("dead", "success")


def test_http() -> None:
    """Its start returns when it can answer; it knows its users, and outlives its agent."""
    with installed() as host:
        host.check("systemctl", "start", HTTP)
        pid = host.property("MainPID", HTTP)
        body = '{"ttl": "60s", "port": 80}'
        made = asked(host, "app", "-X", "PUT", f"{URL}/web/one", "-d", body)
        uid = int(host.check("id", "-u", "app"))
        assert made["meta"] == {"via": f"http/{uid}"}
        assert made["owner"]["uid"] == int(host.check("id", "-u", "discoagent-door"))
        refused = asked(host, "nobody", "-X", "DELETE", f"{URL}/web/one")
        assert refused["error"]["code"] == 4

        host.check("systemctl", "stop", "discoagent")
        assert [it["id"] for it in asked(host, "nobody", URL)] == ["one"]
        host.check("systemctl", "start", "discoagent")
        assert host.property("MainPID", HTTP) == pid
        assert asked(host, "app", "-X", "DELETE", f"{URL}/web/one")["id"] == "one"

        host.write("/etc/discoagent/agent.d/http.toml", "[http]\nwrite = false\n")
        assert host.ctl("reload").returncode == 0
        assert host.property("MainPID", HTTP) == pid
        hang_up(host, HTTP)
        refused = asked(host, "app", "-X", "PUT", f"{URL}/web/one", "-d", body)
        assert refused["error"]["kind"] == "read-only"
        stop(host, HTTP)


def test_https() -> None:
    """The manual's commands set it up. In the sandbox it knows its users, and renews its files."""
    tree = {
        "/srv/fullchain.pem": tls_door.block(tls_door.LOCALHOST, "CERTIFICATE"),
        "/srv/privkey.pem": tls_door.block(tls_door.LOCALHOST, "PRIVATE KEY"),
        "/srv/next.pem": SHOP.read_text(encoding="ascii"),
    }
    commands = block(MANUAL / "integrations.md", "Over HTTPS, from other hosts")
    check, url = f"{BIN}/discoagent-http", "https://localhost:8501/v1/instances"
    with installed(tree=tree) as host:
        host.check("sh", "-ec", f"cd /srv; PATH={BIN}:$PATH; {commands}")
        read = host.check("cat", "/etc/discoagent/read.token").strip()
        reading = ["--cacert", "/srv/fullchain.pem", "--oauth2-bearer", read]
        assert asked(host, "app", *reading, url) == []
        assert asked(host, "app", *reading, "-X", "DELETE", f"{url}/a/b")["error"]["code"] == 4

        host.check("sh", "-ec", WITH_TOKEN)
        writing = ["--cacert", "/srv/fullchain.pem", "--oauth2-bearer", "secret", f"{url}/web/one"]
        made = asked(host, "app", *writing, "-X", "PUT", "-d", '{"ttl": "60s"}')
        assert made["meta"] == {"via": f"http/{int(host.check('id', '-u', 'app'))}"}
        assert asked(host, "nobody", *writing, "-X", "DELETE")["error"]["kind"] == "owner"

        for name in ("http.pem", "http.key"):  # as root, so the door cannot read them
            host.check("install", "-m", "400", "/srv/next.pem", f"/etc/discoagent/{name}")
        remedy = "chown discoagent-door /etc/discoagent/http.pem"
        checked = host.run(check, "--check-config")
        assert (checked.returncode, remedy in checked.stderr) == (2, True), checked.stderr
        until(lambda: "the old certificate stays" in host.ctl("doctor").stdout, "the warning")
        assert len(asked(host, "app", *reading, url)) == 1

        host.check("sh", "-c", "chown discoagent-door /etc/discoagent/http.*")
        until(lambda: "shop.example" in host.run("curl", "-skv", url).stderr, "the renewal")


def addresses(host: Installed, name: str) -> set[str]:
    """Return the addresses that a program on the host finds for a name."""
    found = host.run("getent", "hosts", f"{name}.disco.internal").stdout.splitlines()
    return {line.split()[0] for line in found}


def test_names_and_files() -> None:
    """The door has port 53 and outlives its agent; a file is written, also after SIGHUP."""
    config = 'node = "n"\n[dns]\nlisten = "127.0.0.1:53"\n'
    with installed("10-port-53.conf", config=config, tree=TREE) as host:
        host.check("systemctl", "start", "discoagent-dns", "discoagent-render@web")
        assert addresses(host, "n.node") == {"127.0.0.1"}
        door = host.property("MainPID", "discoagent-dns")
        assert host.property("User", "discoagent-dns") == "discoagent-door"

        host.ctl("register", "web", "--id", "1", "--static", "--address", "10.0.0.1")
        until(lambda: addresses(host, "web.service") == {"10.0.0.1"}, "the name")
        until(lambda: host.run("cat", "/run/copy").stdout == "1 ", "the file")
        host.check("sh", "-c", "echo -n edited >> /etc/discoagent/render/web.j2")
        host.check("systemctl", "kill", "--signal=HUP", "discoagent-render@web")
        until(lambda: host.run("cat", "/run/copy").stdout == "1 edited", "the edited template")

        host.check("systemctl", "start", "discoagent-render@once")
        until(lambda: host.property("SubState", "discoagent-render@once") == "dead", "its end")
        assert host.check("cat", "/run/once") == "text"
        assert host.property("NRestarts", "discoagent-render@once") == "0"

        host.check("systemctl", "stop", "discoagent")
        assert addresses(host, "web.service") == {"10.0.0.1"}
        host.check("systemctl", "start", "discoagent")
        assert host.property("MainPID", "discoagent-dns") == door
        hang_up(host, "discoagent-dns")
        until(lambda: addresses(host, "web.service") == {"10.0.0.1"}, "the name")
        stop(host, "discoagent-dns")
        host.check("systemctl", "stop", "discoagent-render@web")


@pytest.mark.release_only
def test_xds_restarts_at_sighup_but_not_again_with_invalid_settings():
    unit = "discoagent-xds"
    with installed() as host:
        host.check("systemctl", "start", unit)
        hang_up(host, unit)
        assert f"{unit} answers on" in host.ctl("doctor").stdout
        stop(host, unit)

        host.check("systemctl", "start", unit)
        host.write("/etc/discoagent/agent.d/xds.toml", "[xds]\nmax_stale = 'soon'\n")
        host.check("systemctl", "kill", "--signal=HUP", unit)
        until(lambda: host.property("SubState", unit) == "failed", "its failure")
        assert [host.property(it, unit) for it in ("ExecMainStatus", "NRestarts")] == ["2", "1"]


def test_containers() -> None:
    """Its sandbox lets it reach the engine and the agent, and register another user's process."""
    engine = (
        "from mock_engine import MockEngine\n"
        "engine = MockEngine('/run/docker.sock')\n"
        "engine.run('box', {'SERVICE_NAME': 'web'}, user='nobody')\n"
        "engine.start()\n"
    )
    tree = {
        "/opt/engine/mock_engine.py": Path(mock_engine.__file__).read_text(encoding="utf-8"),
        "/opt/engine/main.py": engine,
    }
    with installed(tree=tree) as host:
        host.check("systemctl", "enable", "--now", "discoagent-containers")  # without an engine
        host.check("systemd-run", python(), "/opt/engine/main.py")

        (box,) = until(lambda: host.told("list"), "the container")
        assert (box["id"], box["owner"]["uid"]) == ("box", 0)
        follows = "discoagent-containers follows the engine"
        assert follows in host.ctl("doctor").stdout
        hang_up(host, "discoagent-containers")
        until(lambda: follows in host.ctl("doctor").stdout, "the new door to follow")
        stop(host, "discoagent-containers")

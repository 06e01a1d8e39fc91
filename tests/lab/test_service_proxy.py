"""The two units of the proxy under a real systemd."""

import json
import re
import shutil
from contextlib import contextmanager

import pytest

from tests.lab.installed import BIN, installed
from tests.lab.waiting import until
from tests.manual.documents import MANUAL

pytestmark = [pytest.mark.lab, pytest.mark.timeout(600)]

FEEDER, HAPROXY = "discoagent-proxy", "haproxy-discoagent"
ENABLE = re.search(r"(?ms)^```sh\n(.*?)^```", (MANUAL / "proxy.md").read_text(encoding="utf-8"))[1]
TREE = {
    "/etc/systemd/system/web.service": """
[Service]
ExecStart=/usr/bin/python3 -m http.server -d /srv/www 8080
[Install]
WantedBy=multi-user.target
""",
    "/etc/systemd/system/caller.service": f"""
[Unit]
After={FEEDER}.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=curl -sSf http://127.0.0.1:8400/web/
[Install]
WantedBy=multi-user.target
""",
    "/srv/www/index.html": "hello",
    "/etc/discoagent/services.d/web.toml": '[[service]]\nname = "web"\nport = 8080\n',
    "/etc/hosts": "127.0.0.1 localhost\n",
    "/etc/nsswitch.conf": "passwd: files\ngroup: files\nhosts: files\n",
}


@contextmanager
def proxy_host():
    if not shutil.which("haproxy"):
        pytest.skip("missing: haproxy")
    with installed(tree=TREE, config='bind = "127.0.0.1:7800"\n') as host:
        host.check("systemctl", "enable", "--now", "discoagent", "web")
        yield host


def call(host, path="/web/", *options, user="nobody", port=8400):
    """Return the status of a call by an ordinary user; "000" if it gets none."""
    curl = ("curl", "-so/dev/null", "-w%{http_code}", *options, f"http://127.0.0.1:{port}{path}")
    return host.run("setpriv", f"--reuid={user}", "--regid=nogroup", "--init-groups", *curl).stdout


def findings(host):
    found = json.loads(host.ctl("doctor", "-o", "json").stdout)
    return [
        f"{it['state']}: {it['text']}; {it['advice']}" for it in found if it["subject"] == FEEDER
    ]


def log(host):
    return host.check("journalctl", "-o", "cat", "-t", HAPROXY)


def has_finding(host, text):
    return until(lambda: any(text in it for it in findings(host)), f"doctor to say {text!r}")


def test_no_local_user_gains_a_right():
    broadcast = ("--json", '{"topic": "room", "event": "said"}')
    with proxy_host() as host:
        host.told("register", "door", "--static", "--address=127.0.0.1", "--port=8500")
        host.check("systemctl", "start", "discoagent-http", FEEDER)
        assert call(host) == "200"

        assert call(host, "/v1/broadcast", *broadcast, user="app", port=8500) == "204"
        assert call(host, "/v1/broadcast", *broadcast, port=8500) == "403"
        assert call(host, "/door/v1/broadcast", *broadcast) == "403"
        as_app = ("setpriv", "--reuid=app", "--regid=discoagent", "--clear-groups")
        assert "Permission denied" in host.run(*as_app, "ls", f"/run/{FEEDER}").stderr

        # A firewall sees the proxy's user, and not the caller.
        host.check(
            "nft",
            "add table inet own; add chain inet own out { type filter hook output priority 0; }",
        )
        host.check("nft", "add rule inet own out meta skuid nobody tcp dport 8080 reject")
        assert (call(host, "/", port=8080), call(host)) == ("000", "200")
        host.check("nft", f"add rule inet own out meta skuid {FEEDER} tcp dport 8080 reject")
        assert call(host) == "503"


def test_the_life_of_the_units():
    with proxy_host() as host:
        assert findings(host) == []
        host.check("systemctl", "enable", "--now", FEEDER)
        assert call(host) == "200"
        assert [it.partition(";")[0] for it in findings(host)] == [
            f"ok: {FEEDER} keeps haproxy up to date",
            "warning: NAME.localhost does not resolve on this host",
        ]
        master = host.property("MainPID", HAPROXY)

        for words in ("try-restart discoagent*", f"kill -sKILL {FEEDER}", f"reload {HAPROXY}"):
            host.check("systemctl", *words.split())
            assert call(host) == "200"
        until(lambda: host.property("SubState", FEEDER) == "running", "the feeder to restart")
        host.told("register", "other", "--static", "--port=8080")
        until(lambda: call(host, "/other/") == "200", "a new service")
        assert host.property("MainPID", HAPROXY) == master
        host.told("register", "other", "--static", "--port=8081")  # it refuses connections
        until(lambda: call(host, "/other/") == "200" and "8081 is DOWN" in log(host), "an ejection")
        assert [it for it in ("maintenance", "registered", "to:web") if it in log(host)] == []

        with host.without_agent():
            host.check("sh", "-c", f"kill -KILL $(cat /proc/{master}/task/{master}/children)")
            until(lambda: host.property("MainPID", HAPROXY) != master, "its master to end")
            until(lambda: call(host) == "200", "haproxy to restart from its file")

        host.check("systemctl", "enable", "caller")
        host.reboot()
        host.finish_boot()
        assert host.property("ActiveState", "caller") == "active"

        host.check("systemctl", "stop", FEEDER)
        until(lambda: host.property("ActiveState", HAPROXY) == "inactive", "haproxy to stop")


@pytest.mark.release_only
def test_each_fault_is_named():
    with proxy_host() as host:
        host.check("systemctl", "enable", FEEDER)
        program = shutil.which("haproxy")

        host.check("mv", program, "/srv/haproxy")
        assert host.run("systemctl", "start", FEEDER).returncode != 0
        has_finding(
            host, "problem: discoagent-proxy is enabled, but does not run; haproxy is missing"
        )
        host.check("mv", "/srv/haproxy", program)

        host.check("systemd-run", "-u", "rival", "/usr/bin/python3", "-m", "http.server", "8400")
        until(lambda: call(host, "/") == "200", "another program to listen")
        assert host.run("systemctl", "start", FEEDER).returncode != 0
        assert "another program listens on 127.0.0.1:8400" in host.check("journalctl", "-u", FEEDER)
        host.check("systemctl", "stop", "rival")

        with host.without_agent():
            host.check("systemctl", "start", FEEDER)  # after 10 s
            assert call(host) == "000"
        until(lambda: call(host) == "200", "the port to open with the first list")
        has_finding(host, "ok: ")

        host.check("systemctl", "kill", "-sSTOP", HAPROXY)
        has_finding(
            host, "problem: discoagent-proxy cannot update haproxy: haproxy does not answer"
        )
        host.check("systemctl", "kill", "-sCONT", HAPROXY)
        has_finding(host, "ok: ")

        host.write("/etc/hosts", "10.0.0.9 discoagent-doctor.localhost\n")
        has_finding(host, "problem: NAME.localhost resolves to 10.0.0.9")
        assert host.check(f"{BIN}/discoagent", "--check-config") == "the configuration is valid\n"

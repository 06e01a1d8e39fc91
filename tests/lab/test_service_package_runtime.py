"""The Python in the packages needs no other one, and uses the host's CAs and users."""

import contextlib
import json
import re
import shutil
import sys
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from tests.agent.health.servers import PRIVATE_CA, SHOP, certified
from tests.doors.containers import mock_engine
from tests.lab import consumers, netlab
from tests.lab.documented import CLONES
from tests.lab.packages import (
    INSTALL,
    INSTALL_RPM,
    SET_UP,
    add_debian_packages,
    add_dnf,
    built,
    packaged_host,
)
from tests.lab.sickness import NSSWITCH, REMOTE, TEAM, build_source
from tests.lab.upgrading import API
from tests.lab.waiting import until
from tests.manual.documents import MANUAL

pytestmark = [pytest.mark.lab, pytest.mark.timeout(900)]

NO_PYTHON = f"""
for it in /usr/lib/python3* /usr/local/lib/python3* {sys.base_prefix}/lib/python3*; do
  if [ -d $it ]; then mount -t tmpfs tmpfs $it; fi
done
rm -f /usr/bin/python* /usr/local/bin/python*
"""
# Only RHEL's OpenSSL knows this setting, and the first line makes that an error.
RHEL_SETTINGS = """config_diagnostics = 1
openssl_conf = init
[init]
alg_section = algorithms
[algorithms]
rh-allow-sha1-signatures = yes
"""
DEBIAN_CA = """
cp /run/ca.pem /usr/local/share/ca-certificates/private.crt
update-ca-certificates --hooksdir /nonexistent
"""
RHEL_CA = "install -D /run/ca.pem /etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem"
ENGINE = """
from mock_engine import MockEngine
engine = MockEngine("/run/docker.sock")
engine.run("box", {"SERVICE_NAME": "boxed"})
engine.start()
"""
SECURE = """
[[service]]
name = "secure"
check = { http = "https://shop.example:8443/", interval = "200ms" }
"""
THEIRS = f"""
[[service]]
name = "theirs"
user = "remote"
check = {{ exec = ["sh", "-c", "id -G | grep -x '{REMOTE} {TEAM}'"], interval = "200ms" }}
"""
LDAP = f"""
suffix=$(slapcat | sed -n '1s/^dn: //p')
runuser -u openldap slapadd <<END
dn: uid=remote,$suffix
objectClass: account
objectClass: posixAccount
cn: remote
uidNumber: {REMOTE}
gidNumber: {REMOTE}
homeDirectory: /home/remote

dn: cn=remote-team,$suffix
objectClass: posixGroup
gidNumber: {TEAM}
memberUid: remote
END
printf 'uri ldap://127.0.0.1/\\nbase %s\\n' $suffix > /etc/nslcd.conf
printf 'passwd: files ldap\\ngroup: files ldap\\nhosts: files\\n' > /etc/nsswitch.conf
slapd -h ldap://127.0.0.1/
nslcd
"""


@pytest.fixture(scope="module")
def packages(tmp_path_factory):
    return built(tmp_path_factory)


class Healthy(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()


@contextlib.contextmanager
def https_server(lab):
    with lab.thread_in(1) as inside:
        server = inside.submit(HTTPServer, ("127.0.0.1", 8443), Healthy).result()
    with server:
        server.socket = certified(SHOP).wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        try:
            yield
        finally:
            server.shutdown()
            thread.join()


@pytest.mark.release_only("rpm")
@pytest.mark.parametrize("kind", ["deb", "rpm"])
def test_on_a_host_without_python(packages, tmp_path, kind):
    with netlab.NetLab(2) as lab, packaged_host(packages, lab) as host:
        if kind == "rpm":
            add_dnf(host)
            host.do(INSTALL_RPM + NO_PYTHON, f"{CLONES}/first")
            host.do("mkdir -p /etc/pki/tls")
            for directory in ("/etc/pki/tls", "/etc/ssl"):
                host.write(f"{directory}/openssl.cnf", RHEL_SETTINGS)
        else:
            assert "python" not in host.do("dpkg-deb --field *.deb Depends", f"{CLONES}/first")
            host.do(NO_PYTHON + INSTALL, f"{CLONES}/first")
        host.do(SET_UP)

        all_doors_answer(host, lab)
        checks_trust_a_new_ca(host, lab, RHEL_CA if kind == "rpm" else DEBIAN_CA)
        shutil.copy(build_source(tmp_path, "/run"), host.path("/usr/lib"))
        host.write("/etc/nsswitch.conf", NSSWITCH)
        a_check_runs_as_a_remote_user(host)


def all_doors_answer(host, lab):
    host.do(API + consumers.SET_UP)
    assert list(consumers.answers(lab, 1).values()) == [[f"{lab.ipv4(1)}:{consumers.PORT}"]] * 3
    assert until(lambda: consumers.reloads(host), "the rendered file") == ["1 api, 0 marks"]
    shutil.copy(mock_engine.__file__, host.path("/run"))
    host.write("/run/engine.py", ENGINE)
    host.do("systemd-run /usr/lib/discoagent/bin/python /run/engine.py")
    host.do("systemctl start discoagent-containers; discoctl wait boxed --timeout 60s")


def checks_trust_a_new_ca(host, lab, add_ca):
    host.write("/etc/hosts", "127.0.0.1 localhost shop.example\n")
    host.write("/etc/discoagent/services.d/secure.toml", SECURE)
    shutil.copy(PRIVATE_CA, host.path("/run/ca.pem"))
    with https_server(lab):
        host.do("discoctl reload")
        until(lambda: "certificate" in host.do("discoctl get secure -o json"), "the refusal")
        host.do(f"{add_ca}\ndiscoctl wait secure --timeout 60s")


def a_check_runs_as_a_remote_user(host):
    host.write("/etc/discoagent/services.d/theirs.toml", THEIRS)
    host.do("discoctl install-units --drop-in 10-owners.conf; systemctl restart discoagent")
    host.do("discoctl wait theirs --timeout 60s")


@pytest.mark.soak
def test_with_a_real_ldap_server(packages):
    with netlab.NetLab(2) as lab, packaged_host(packages, lab) as host:
        host.write("/etc/hosts", f"127.0.0.1 {host.do('hostname').strip()} localhost\n")
        add_debian_packages(host, "slapd", "nslcd", "libnss-ldapd")
        host.do(f"{LDAP}{INSTALL}\n{SET_UP}", f"{CLONES}/first")
        a_check_runs_as_a_remote_user(host)


def test_the_recipe_for_an_image_needs_no_installation(packages):
    """The host stands for the image, and `dist` is mounted as the instruction asks."""
    guide = (MANUAL / "containers.md").read_text(encoding="utf-8")
    target, command = re.search(r"(?m)^RUN --mount=\S+,target=(\S+) (.*)", guide).groups()
    with netlab.NetLab(2) as lab, packaged_host(packages, lab) as host:
        host.do(f"{NO_PYTHON}mount --bind {CLONES}/first {target}\n{command}")
        run = "discoctl dev 1 -- discoctl run web --port 80 -- discoctl wait web -o json"
        assert json.loads(host.sh(f"runuser -u nobody -- env HOME=/tmp {run}").stdout)

"""The manual's jobs on hosts with a real systemd: patches, deployments and an Ansible play.

nginx on host 1 passes steady POSTs to three servers, and repeats none. Their instances are static,
and have a check that is too slow to notice a restart.
"""

import json
import re
import shlex
import shutil
import subprocess
from contextlib import ExitStack, contextmanager
from functools import partial

import pytest

from tests.doors.programs import get
from tests.lab.documented import block
from tests.lab.installed import BY_NAME, installed
from tests.lab.netlab import NetLab
from tests.lab.packages import download, unpack_in
from tests.lab.test_service_proxies import PORTS, by_unit, guide_block, has_even_shares, requesting
from tests.lab.test_service_turns import (
    PATCH_UNITS,
    PROXY,
    SERVERS,
    SETTLE_SECONDS,
    arm_timer,
    boot_host,
    start_timers,
)
from tests.lab.waiting import until, watched
from tests.manual.documents import MANUAL

pytestmark = [pytest.mark.lab, pytest.mark.release_only, pytest.mark.timeout(900)]

ROLLOUT_SECONDS = 600
FLOORS = "--keep db-primary=0"
DEPLOYMENT = block(MANUAL / "services.md", "Deploy host by host")
PLAY = re.search(r"(?ms)^```yaml\n(.*?)^```", (MANUAL / "turns.md").read_text(encoding="utf-8"))[1]
STARTS, PATCHED, BROKEN, PRIMARY = "/srv/starts", "/srv/patched", "/srv/broken", "/run/primary"
INSTALL_PATCHES = "/usr/local/sbin/install-patches"
SERVER = f"""#!/usr/bin/python3
import http.server, pathlib, sys, time
port, name = int(sys.argv[1]), pathlib.Path("/srv/name").read_bytes()
if port == 8080:
    print(time.time(), file=open("{STARTS}", "a"), flush=True)
    time.sleep(3_600 if pathlib.Path("{BROKEN}").exists() else 4)

class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(name if port == 8080 else b"the idle colour")

    def log_message(self, *_):
        pass

http.server.ThreadingHTTPServer(("", port), Handler).serve_forever()
"""
UNIT = "[Service]\nExecStart=/srv/server {}\n[Install]\nWantedBy=multi-user.target\n"
SERVICES = f"""
[[service]]
name = "web"
port = 8080
tags = ["blue"]
check = [{{ tcp = true, interval = "10m" }}]

[[service]]
name = "web"
port = 8081
tags = ["green"]
check = [{{ tcp = true, interval = "10m" }}]

[[service]]
name = "db-primary"
port = 5432
check = [{{ exec = "test -e {PRIMARY} || exit 2", interval = "1s" }}]
"""
TREE = {
    **{name: it.replace(" turn ", f" turn {FLOORS} ") for name, it in PATCH_UNITS.items()},
    INSTALL_PATCHES: f"#!/bin/sh\necho once >> {PATCHED}\n",
    "/etc/discoagent/services.d/all.toml": SERVICES,
    "/etc/systemd/system/web.service": UNIT.format(8080),
    "/etc/systemd/system/green.service": UNIT.format(8081),
    "/etc/systemd/system/db.service": UNIT.format(5432),
    "/srv/server": SERVER,
}
# It reaches a host by the file of that name, and fails as ssh does while the host is off.
SSH = """#!/bin/sh
while [ $# -gt 0 ]; do host=${1#root@}; shift; case $host in h[0-9]) break; esac; done
login=$(cat "$(dirname "$0")/$host") || exit 255
eval "$login" '"$*"'
"""
FIREWALL = """table inet patched {
    chain incoming { type filter hook input priority 0; tcp dport 7800-7801 drop; }
}
"""
UNSEEN = "this node's turn lasts until a peer can reach its agent"
IDENTITY = "/home/app/identity"
SSHD = """HostKey /etc/ssh/lab_key
AuthorizedKeysFile /etc/ssh/logins
AuthenticationMethods publickey
"""
SET_UP_SSHD = """
id sshd || useradd --system sshd
usermod --password '*' root  # sshd refuses an account that is locked
ssh-keygen -qN '' -t ed25519 -f /etc/ssh/lab_key
ln -sf /bin/systemctl /usr/sbin/shutdown  # as the package systemd-sysv does
systemctl enable --now /lib/systemd/system/ssh.service
"""
INVENTORY_VARIABLES = f"""[all:vars]
ansible_user=root
ansible_ssh_private_key_file={IDENTITY}
ansible_ssh_common_args="-F none -o StrictHostKeyChecking=accept-new"
ansible_pipelining=true
ansible_python_interpreter=/usr/bin/python3
"""


class Site:
    """The servers by name. It switches a host on again, and fails its database over meanwhile."""

    def __init__(self, stack, directory, proxy, servers):
        self._stack = stack
        self.directory, self.proxy, self.servers = directory, proxy, servers
        self.boots = []
        (directory / "ssh").write_text(SSH)
        (directory / "ssh").chmod(0o755)
        for name in servers:
            self._allow_logins(name)
        self._promote(min(servers))

    def _allow_logins(self, name):
        # A shutdown stops all processes for a moment. nsenter would then stop itself too, and never
        # reap its child, for which the host's end waits. So a shell is the parent.
        shell = "env", "-i", "PATH=/usr/local/bin:/usr/bin", "sh", "-c", 'sh -c "$0"; exit $?'
        nsenter, *arguments = self.servers[name].command(*shell)
        (self.directory / name).write_text(shlex.join([nsenter, "--no-fork", *arguments]))

    def _promote(self, name):
        self.primary = name
        self.servers[name].path(PRIMARY).touch()

    def switch_on_hosts(self):
        for name in [name for name, it in self.servers.items() if it.is_off()]:
            (self.directory / name).unlink()
            assert self.proxy.turns() == {name}
            if name == self.primary:
                self._promote(max(self.servers.keys() - {name}))
            self.servers[name].switch_on()
            self._allow_logins(name)
            self.boots.append(name)

    def start(self, *argv):
        environ = {"PATH": f"{self.directory}:/usr/bin:/bin", "HOME": str(self.directory)}
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "text": True}
        process = subprocess.Popen(argv, env=environ, stderr=subprocess.STDOUT, **pipes)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        return process

    def deploy(self, *names, options=""):
        loop = DEPLOYMENT.replace("h1 h2 h3", " ".join(names))
        return self.start("sh", "-c", loop.replace(" turn ", f" turn {FLOORS} {options} "))

    def lines(self, path):
        """Return the number of lines that each host has in a file."""
        files = {name: it.path(path) for name, it in self.servers.items()}
        return {name: len(it.read_text().splitlines()) for name, it in files.items()}

    def finish(self, is_done):
        def look():
            self.switch_on_hosts()
            return is_done() and not self.proxy.turns()

        until(look, "the rollout to end", ROLLOUT_SECONDS)


@contextmanager
def site(directory):
    """Yield a site that is serving, and demand afterwards that no request has failed."""
    with NetLab(len(SERVERS) + 1) as lab, ExitStack() as stack:
        proxy = boot_host(stack, lab, PROXY, {})
        proxy.check("systemctl", "start", "discoagent", "nginx")
        proxy.check(*BY_NAME, "discoctl", "traffic", "pause", "web", "--tag=green", "--in-advance")
        servers = {
            f"h{it}": boot_host(stack, lab, it, TREE | {"/srv/name": f"h{it}"}) for it in SERVERS
        }
        for host in servers.values():
            host.check("systemctl", "enable", "--now", "discoagent", "web", "green", "db")
        made = Site(stack, directory, proxy, servers)
        by_unit(proxy, guide_block("nginx", "jinja").replace("error timeout;", "off;"))
        answers = stack.enter_context(requesting(lab, partial(get, PORTS["nginx"], method="POST")))
        until(partial(has_even_shares, answers, set(servers)), "nginx to use all servers")
        proxy.check(*BY_NAME, "discoctl", "wait", "db-primary")
        answers.clear()
        yield made
        assert set(answers) == set(servers)


def test_patches_and_a_deployment_begin_in_the_same_second(tmp_path):
    with site(tmp_path) as it:
        for host in it.servers.values():
            arm_timer(host)
        deploying = {name: it.deploy(name) for name in it.servers}
        start_timers(it.servers.values())

        def is_done():
            for name, loop in list(deploying.items()):
                if loop.poll() is None or it.servers[name].is_off():
                    continue
                said = loop.communicate()[0]
                assert f"{name} is not back" not in said
                del deploying[name]
                if loop.returncode:  # a reboot has stopped it
                    deploying[name] = it.deploy(name)
            return not deploying and len(it.boots) == len(it.servers)

        it.finish(is_done)

        assert sorted(it.boots) == sorted(it.servers)
        assert it.lines(PATCHED) == dict.fromkeys(it.servers, 1)
        assert it.lines(STARTS) == dict.fromkeys(it.servers, 3)  # the first, a boot, a deployment


def test_a_deployment_and_the_patches_stop_at_a_broken_host(tmp_path):
    with site(tmp_path) as it:
        it.servers["h3"].path(BROKEN).touch()

        loop = it.deploy(*it.servers, options="--settle 2s --back-within 20s")

        said = loop.communicate(timeout=ROLLOUT_SECONDS)[0]
        assert loop.returncode == 1
        assert re.search("h3 is not back: .* services are back: web$", said.strip()), said
        assert it.lines(STARTS) == {"h2": 2, "h3": 2, "h4": 1}
        last = it.servers["h4"]
        last.check("systemctl", "start", "--no-block", "patch.service")
        journal = partial(last.check, "journalctl", "--unit=patch.service")
        until(lambda: "waiting: h3 has a turn (deploy, job" in journal(), "the patch job to wait")
        assert not last.path(PATCHED).exists()


def test_a_patch_that_closes_the_firewall_stops_the_rollout_until_it_is_open(tmp_path):
    with site(tmp_path) as it:
        for host in it.servers.values():
            host.write("/etc/nftables.conf", FIREWALL)
            host.write(INSTALL_PATCHES, TREE[INSTALL_PATCHES] + "systemctl enable nftables\n")
            arm_timer(host)
        start_timers(it.servers.values())
        (name,) = until(lambda: it.switch_on_hosts() or it.boots, "the first reboot")
        host = it.servers[name]

        until(lambda: UNSEEN in host.ctl("doctor").stdout, "doctor to name the cause")
        it.proxy.check("systemctl", "restart", "discoagent")  # it takes the host for alive at first
        assert not watched(lambda: it.proxy.turns() - {name}, 2 * SETTLE_SECONDS)
        assert it.proxy.turns() == {name}
        assert [node for node, each in it.servers.items() if each.path(PATCHED).exists()] == [name]

        for each in it.servers.values():
            each.write("/etc/nftables.conf", "")
        host.check("nft", "flush", "ruleset")
        it.finish(lambda: len(it.boots) == len(it.servers))
        assert it.lines(PATCHED) == dict.fromkeys(it.servers, 1)


class Controller:
    """The user `app` runs the play on the proxy's host, and logs in at each server's sshd."""

    def __init__(self, site, archives):
        self._host, self._runs = site.proxy, 0
        self._host.check("install", "-d", "-o", "app", "/home/app")
        self._host.check("runuser", "-uapp", "--", "ssh-keygen", "-qN", "", "-f", IDENTITY)
        addresses = {f"h{it}": NetLab.ipv4(it) for it in SERVERS}
        for name, host in site.servers.items():
            unpack_in(host, archives)
            host.write("/etc/ssh/sshd_config", f"ListenAddress {addresses[name]}\n{SSHD}")
            host.write("/etc/ssh/logins", self._host.path(f"{IDENTITY}.pub").read_text())
            host.check("sh", "-ec", SET_UP_SSHD)
        lines = (f"{name} ansible_host={it}\n" for name, it in addresses.items())
        self._host.write("/home/app/hosts", "".join(lines) + INVENTORY_VARIABLES)

    def start(self, play):
        self._runs += 1
        self._unit = f"play-{self._runs}"
        self._host.write("/home/app/play.yml", re.sub("(wait-| )turn", rf"\g<0> {FLOORS}", play))
        options = (f"--unit={self._unit}", "--uid=app", "-ELC_ALL=C.UTF-8")
        play = ("ansible-playbook", "--inventory=/home/app/hosts", "/home/app/play.yml")
        self._host.check("systemd-run", "--remain-after-exit", *options, *play)

    def interrupt(self):
        self._host.check("systemctl", "kill", "--signal=INT", self._unit)

    def has_ended(self):
        return self._host.property("MainPID", self._unit) == "0"

    def outcome(self):
        until(self.has_ended, "the play to end", ROLLOUT_SECONDS)
        said = self._host.check("journalctl", "-o", "cat", f"--unit={self._unit}")
        return int(self._host.property("ExecMainStatus", self._unit)), said


def test_the_play_reboots_one_host_at_a_time_also_after_a_failure_and_ctrl_c(tmp_path):
    if not shutil.which("ansible-playbook"):
        pytest.skip("missing: ansible-playbook (package ansible-core)")
    archives = download(tmp_path / "archives", "openssh-server")
    with site(tmp_path) as it:
        controller, first = Controller(it, archives), it.servers["h2"]

        def serves_again():
            return len(it.proxy.told("list", "web")) == len(SERVERS) and not it.proxy.turns()

        first.write(INSTALL_PATCHES, "#!/bin/sh\nexit 100\n")
        controller.start(PLAY)
        code, said = controller.outcome()
        assert (code, "has failed on h2, with exit code 100" in said) == (2, True), said
        until(serves_again, "h2 to return after the failed patch")
        first.write(INSTALL_PATCHES, TREE[INSTALL_PATCHES])

        # The reboot's task waits for h3, and its command outlives the play.
        reboot_only = re.sub(r".*install-patches\n", "", PLAY).replace("--for 30m", "--for 10s")
        it.servers["h3"].check(*BY_NAME, "discoctl", "maint", "on", "--wait-turn", *FLOORS.split())
        controller.start(reboot_only)
        until(lambda: first.has_process("--wait-turn"), "the play to wait")
        controller.interrupt()
        assert controller.outcome()[0]
        it.servers["h3"].check(*BY_NAME, "discoctl", "maint", "off", "--node-only")
        until(lambda: it.proxy.turns() == {"h2"}, "the abandoned command to get its turn")
        until(serves_again, "h2 to return after Ctrl-C")

        controller.start(PLAY)
        it.finish(controller.has_ended)

        code, said = controller.outcome()
        assert (code, it.boots) == (0, sorted(it.servers)), said
        assert it.lines(PATCHED) == dict.fromkeys(it.servers, 1)


def test_the_maintenance_lasts_until_systemd_has_stopped_a_unit():
    stop = "sleep 3; discoctl status -o json >/srv/at"
    unit = f"[Service]\nExecStart=sleep 1h\nExecStop=sh -c '{stop}'\n"
    with installed(tree={"/etc/systemd/system/web.service": unit}) as host:
        host.check("systemctl", "start", "discoagent", "web")

        job = "discoctl turn --drain=0s --settle=0s -- systemctl restart --no-block web"
        host.check(*BY_NAME, *job.split())

        assert json.loads(host.path("/srv/at").read_text())["maint"] is not None

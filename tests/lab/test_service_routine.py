"""A fleet's routine by the manual's commands: patch and reboot, upgrade, replace the key, retire.

Four hosts have a real systemd, the package, both doors, and services of each kind. From a fifth
host a client calls these all the while, and a real Prometheus scrapes with the shipped rules.
"""

import contextlib
import json
import re
import shutil
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from discoagent import __version__
from tests.doors import tls_door
from tests.house.project import ROOT
from tests.lab import packages as package
from tests.lab.documented import CLONES, block, blocks
from tests.lab.key_commands import (
    COPY,
    KEY,
    PAGE,
    ROTATE,
    VERIFY,
    WAY_BACK,
    KeyCommands,
    about_key_files,
)
from tests.lab.netlab import NetLab
from tests.lab.onlookers import Caller, Prometheus, door_of
from tests.lab.waiting import until, watched
from tests.manual.documents import MANUAL
from tests.package.building import build
from tests.releases.known import PREVIOUS, checkout

RUNBOOKS = MANUAL / "runbooks.md"
REBOOT, IS_BACK = blocks(RUNBOOKS, "Patch and reboot a host")
LAST_DRAIN, REMOVE, FORGET, RETURN = blocks(RUNBOOKS, "Retire a host")
SET_ASIDE, START_ANEW = blocks(RUNBOOKS, "Move a host to another cluster")
UNDRAIN = "discoctl drain --undo"  # the way back of both has it
UPGRADE, IS_UPGRADED, DOWNGRADE = blocks(MANUAL / "compatibility.md", "Upgrade")
DOORS = block(MANUAL / "operating.md", "Add HTTP and DNS")
TLS = block(MANUAL / "integrations.md", "Over HTTPS, from other hosts")

NUMBERS, ONLOOKER = (1, 2, 3, 4), 5
UNITS, STATE = "/etc/systemd/system", "/var/lib/discoagent"
SERVER = """[Service]
ExecStart=python3 -m http.server {port}
[Install]
WantedBy=multi-user.target
"""
RECOVERED = "/run/db-recovered"  # at each boot, the database listens only once this file exists
LATE_SERVER = f"""[Service]
ExecStart=sh -c 'until [ -e {RECOVERED} ]; do sleep 0.2; done; exec python3 -m http.server 5432'
[Install]
WantedBy=multi-user.target
"""
FILES = {
    f"{UNITS}/web.service": (ROOT / "examples/systemd/web.service").read_text(),
    f"{UNITS}/db.service": LATE_SERVER,
    f"{UNITS}/cache.service": SERVER.format(port=6379),
    "/etc/discoagent/units/cache.env": "REGISTER=cache --port 6379 --check tcp,interval=1s\n",
    "/etc/discoagent/services.d/db.toml": """
[[service]]
name = "db"
port = 5432
check = [{ tcp = true, interval = "15s" }]

[[service]]
name = "db"
id = "spare"
""",
    "/srv/fullchain.pem": tls_door.block(tls_door.LOCALHOST, "CERTIFICATE"),
    "/srv/privkey.pem": tls_door.block(tls_door.LOCALHOST, "PRIVATE KEY"),
}
SERVICES = "web db cache"
OURS = ("discoagent*", *SERVICES.split())
# As on a host without further presets, but no service of the machine is enabled.
ONLY_OUR_UNITS = "enable discoagent*\ndisable *\n"
EXPECTED_WARNINGS = {
    "^the agent is away: answering from memory": "an upgrade restarts the agent before the doors",
    "^no peer was reached .*tried beacon": "the first host of a cluster is alone",
}
ABSENT = "h3"  # the host that is off while the key is replaced
EXPECTED_OF_THE_ABSENT = {
    "^node h.: alive -> suspect|^no peer was reached": "it hears peers only with the new key",
}


class Fleet:
    """The hosts in service, by name, and what must hold for them after each procedure."""

    def __init__(self, lab, hosts, directory, faster, pause):
        self.lab, self.hosts = lab, hosts
        self._instances = {
            (name, instance, "maint" if instance == "spare" else "passing")
            for name in hosts
            for instance in ("web-8080", "db-5432", "spare", "cache")
        }
        self._wait_for_instances()
        self.prometheus = Prometheus(lab, ONLOOKER, directory, NUMBERS, faster)
        self.caller = Caller(lab, ONLOOKER, directory, NUMBERS, pause)

    def _wait_for_instances(self):
        expected = {it for it in self._instances if it[0] in self.hosts}
        for host in self.hosts.values():
            watched(lambda host=host: instances(host) == expected, 30)
            assert instances(host) == expected

    def is_well(self):
        self._wait_for_instances()
        self.caller.wait_for_answers(self.hosts)
        for name, host in self.hosts.items():
            examined = host.sh("discoctl doctor")
            assert examined.returncode == 0, f"{name}\n{examined.stdout}"
            assert "draining" not in examined.stdout
            assert unexpected_warnings(name, host) == [], name
        assert self.caller.lost() == []
        assert self.prometheus.ever("firing") == set()

    def shut_down(self, name):
        host = self.hosts[name]
        rebooting = host.sh(REBOOT)  # the shutdown may end the command
        assert "this node has its turn" in rebooting.stdout + rebooting.stderr, rebooting
        host.wait_until_off()
        self.lab.link(number_of(name), up=False)
        other = next(it for it in self.hosts.values() if it is not host)
        until(lambda: re.search(rf"(?m)^{name} +left ", other.do("discoctl members")), "its leave")
        assert name not in {node for node, _, _ in instances(other)}
        assert other.turns() == {name}

    def switch_on(self, name):
        self.lab.link(number_of(name), up=True)
        self.hosts[name].switch_on()

    def take_back(self, name):
        host = self.hosts[name]
        host.finish_boot()
        assert (name, "db-5432", "pending") in instances(host)
        for each in self.hosts.values():
            assert (name, "db-5432", "passing") not in instances(each)
        host.do(f"touch {RECOVERED}")
        until(lambda: (name, "db-5432", "passing") in instances(host), "its database", 30)
        host.do(IS_BACK)


def number_of(name):
    return int(name.removeprefix("h"))


def instances(host):
    found = json.loads(host.sh("discoctl list --all -o json").stdout)
    return {(it["node"], it["id"], it["state"]) for it in found}


def doctor(host):
    return host.sh("discoctl doctor").stdout


def unexpected_warnings(name, host):
    host.check("journalctl", "--sync")
    units = [f"--unit={it}" for it in OURS]
    lines = host.check("journalctl", "-q", "-o", "cat", "-p", "warning", *units).splitlines()
    expected = EXPECTED_WARNINGS | (EXPECTED_OF_THE_ABSENT if name == ABSENT else {})
    return [it for it in lines if not any(re.search(known, it) for known in expected)]


@contextlib.contextmanager
def fleet_of(packages, directory, *, release="first", joins=None, faster=1, pause=0.1):
    """Set the hosts up. `joins` has the options of `init`; by default those of the README."""
    assert shutil.which("prometheus"), "missing: prometheus"
    with contextlib.ExitStack() as stack, ThreadPoolExecutor(2) as pool:
        lab = stack.enter_context(NetLab(ONLOOKER))
        hosts = {
            f"h{it}": stack.enter_context(package.packaged_host(packages, lab, it))
            for it in NUMBERS
        }
        list(pool.map(lambda it: it.do(package.INSTALL, f"{CLONES}/{release}"), hosts.values()))
        first, *others = hosts.values()
        first.do(f"discoctl init --keygen {joins or ''}; systemctl enable --now discoagent")
        for host in others:
            host.write(KEY, first.path(KEY).read_text())
            host.do(f"discoctl init {joins or f'--join {lab.ipv4(1)}'}")
            host.do("systemctl enable --now discoagent")
        list(pool.map(start_services, hosts.values()))
        yield Fleet(lab, hosts, directory, faster, pause)


def start_services(host):
    host.do(f"mkdir -p {UNITS}/discoagent.service.d")
    for path, text in FILES.items():
        host.write(path, text)
    host.do(f"touch {RECOVERED}")
    host.do(DOORS)
    host.do(TLS.replace("openssl rand -hex 32", f"echo {tls_door.READ_TOKEN}"), "/srv")
    host.do(f"systemctl enable discoagent-register@cache; systemctl enable --now {SERVICES}")
    host.do("discoctl reload; discoctl maint on spare --reason 'on purpose'")


def patch(fleet, names, seconds_off=0):
    for name in names:
        fleet.shut_down(name)
        time.sleep(seconds_off)
        fleet.switch_on(name)
        fleet.take_back(name)
    fleet.is_well()


@contextlib.contextmanager
def as_an_image(host):
    """Make the boot in this block a first one. Its presets may enable only a unit that has none."""

    def enabled():
        return host.do(f"find {UNITS} -type l -name 'discoagent*' -printf '%f\\n'").split()

    before = enabled()
    host.do("mkdir -p /etc/systemd/system-preset; echo uninitialized > /etc/machine-id")
    host.do("systemctl mask systemd-firstboot")  # it would ask questions at the console
    host.write("/etc/systemd/system-preset/81-lab.preset", ONLY_OUR_UNITS)
    host.write(f"{UNITS}/discoagent-other.service", SERVER.format(port=80))
    yield
    assert sorted(enabled()) == sorted([*before, "discoagent-other.service"])


def install(fleet, names, command, release, version):
    """No application is restarted."""
    for name in names:
        host = fleet.hosts[name]
        before = host.do(f"systemctl show -p MainPID {SERVICES}")
        host.do(command.replace("VERSION", version), f"{CLONES}/{release}")
        assert re.search(rf"(?m)^{name} +alive .* {version}$", host.do(IS_UPGRADED))
        assert host.do(f"systemctl show -p MainPID {SERVICES}") == before
    fleet.is_well()


def replace_the_key(fleet, absent):
    """The host that is off holds the removal of the old key up, until it is back."""
    shell = KeyCommands(fleet.hosts)
    keygen, rest = ROTATE.split("\n", 1)
    fleet.shut_down(absent)
    shell.make_key(keygen)
    held_up = shell.sh(rest)
    assert (held_up.returncode, absent in held_up.stderr) == (5, True), held_up.stderr
    assert absent in shell.sh("discoctl keys status").stderr

    fleet.switch_on(absent)
    fleet.take_back(absent)
    until(lambda: shell.words["NEW"] in shell.installed().get(absent, ()), "it to get the key")
    shell.do(block(PAGE, "A host that is off"))
    only_new = {name: [shell.words["NEW"]] for name in fleet.hosts}
    until(lambda: shell.installed() == only_new, "the old key to go")
    doctor_names_each_step_that_is_left(shell, fleet.hosts["h2"])
    for name in fleet.hosts:
        assert "~ key_file" in shell.do(COPY, HOST=name)
        assert "key_file" not in shell.do(VERIFY, HOST=name)
    fleet.is_well()


def doctor_names_each_step_that_is_left(shell, second):
    lacks, removed = about_key_files(second)
    assert (lacks[0], "lacks the key in use" in lacks[1]) == ("warning", True)
    assert (removed[0], "was removed" in removed[1]) == ("warning", True)
    assert "lacks the key in use" in second.do("discoagent --check-config")

    shell.do(COPY.splitlines()[0], HOST="h2")
    ((state, text),) = about_key_files(second)
    assert (state, f"would not start again: key_file: {KEY} cannot be" in text) == ("problem", True)


def retire(fleet, name):
    """Return the host, which still runs. Its reboot does not bring it back."""
    host = fleet.hosts.pop(name)
    fleet.prometheus.scrape([number_of(it) for it in fleet.hosts])
    host.do(LAST_DRAIN)
    host.do(f"systemctl disable --now {SERVICES}")
    host.do(REMOVE)
    assert not re.search(rf"(?m)^{name} +(alive|left|down)", fleet.hosts["h1"].do(forget(name)))
    assert unexpected_warnings(name, host) == []
    host.reboot()
    host.finish_boot()
    fleet.is_well()
    return host


def forget(name):
    return FORGET.replace("NODE", name)


def no_alert_is_left(fleet, seconds):
    """An alert that is still pending might fire later. The reboots did not go unnoticed."""
    prometheus = fleet.prometheus
    until(lambda: not fleet.hosts["h1"].turns(), "the last turn to end")
    until(lambda: not prometheus.alerts("ALERTS") or prometheus.ever("firing"), "calm", seconds)
    assert prometheus.ever("firing") == set()
    assert ("DiscoagentAgentDown", door_of(3)) in prometheus.ever("pending")


@pytest.fixture(scope="module")
def packages(tmp_path_factory):
    return package.built(tmp_path_factory)


@pytest.mark.release_only
@pytest.mark.lab
@pytest.mark.timeout(900)
def test_the_routine_in_short(packages, tmp_path):
    """Each procedure on one host, with the seed among them. Prometheus runs four times as fast."""
    with fleet_of(packages, tmp_path, faster=4, pause=0.3) as fleet:
        with as_an_image(fleet.hosts["h1"]):
            patch(fleet, ["h1"])
        install(fleet, ["h2"], UPGRADE, "newer", package.NEWER)
        replace_the_key(fleet, ABSENT)
        retire(fleet, "h4")
        no_alert_is_left(fleet, 90)


@pytest.mark.soak
@pytest.mark.timeout(3600)
def test_the_whole_routine(packages, tmp_path):
    """From the last release, with a beacon, in real time, with each way back and lasting faults."""
    source = checkout(PREVIOUS, tmp_path)
    shutil.copytree(build(source).parent, packages / "former", dirs_exist_ok=True)
    with fleet_of(packages, tmp_path, release="former", joins="--beacon") as fleet:
        everyone = list(fleet.hosts)
        install(fleet, ["h4"], UPGRADE, "first", __version__)
        install(fleet, ["h4"], DOWNGRADE, "former", PREVIOUS.version)
        install(fleet, everyone, UPGRADE, "first", __version__)
        patch(fleet, everyone, seconds_off=60)
        turn_back_from_a_new_key(fleet)
        replace_the_key(fleet, ABSENT)
        bring_back(fleet, "h4", retire(fleet, "h4"))
        move_away_and_back(fleet, "h4")
        no_alert_is_left(fleet, 300)
        lasting_faults_raise_alerts(fleet)


def turn_back_from_a_new_key(fleet):
    shell = KeyCommands(fleet.hosts)
    keygen, install_it, use, _ = ROTATE.splitlines()
    shell.make_key(keygen)
    shell.do(f"{install_it}\n{use}\n{WAY_BACK}")
    only_old = {name: [shell.words["OLD"]] for name in fleet.hosts}
    until(lambda: shell.installed() == only_old, "the new key to go")
    fleet.is_well()


def reboots(host, commands):
    """Run commands that end with a reboot."""
    host.sh(commands, f"{CLONES}/first")
    host.wait_until_off()
    host.switch_on()
    host.finish_boot()


def move_away_and_back(fleet, name):
    """The other cluster has the same name, and only another key. This one has had a rotation."""
    host = fleet.hosts.pop(name)
    fleet.prometheus.scrape([number_of(it) for it in fleet.hosts])
    fleet.caller.ask([number_of(it) for it in fleet.hosts])
    host.do(f"{SET_ASIDE}mv {STATE}.former-* /srv/former; mv {KEY} /srv; discoctl keygen {KEY}")
    fleet.hosts["h1"].do(forget(name))
    reboots(host, START_ANEW)
    (alone,) = json.loads(host.sh("discoctl keys status -o json").stdout)
    assert len(alone["installed"]) == 1
    assert {it[0] for it in instances(host)} == {name}
    fleet.is_well()

    host.do(f"{SET_ASIDE}mv /srv/former/* {STATE}; mv /srv/cluster.key {KEY}")
    reboots(host, START_ANEW)
    host.do(UNDRAIN)
    fleet.hosts[name] = host
    fleet.take_back(name)
    fleet.prometheus.scrape(NUMBERS)
    fleet.is_well()


def bring_back(fleet, name, host):
    reboots(host, RETURN)
    host.do(f"systemctl enable --now {SERVICES}; {UNDRAIN}")
    fleet.hosts[name] = host
    fleet.take_back(name)
    fleet.prometheus.scrape(NUMBERS)
    fleet.is_well()


def lasting_faults_raise_alerts(fleet):
    """h4 stays off, the agent of h3 cannot start, and a service on h1 begins to crash."""
    first, third = fleet.hosts["h1"], fleet.hosts["h3"]
    run = "discoctl run shop --port 8000 --check tcp --"
    first.do(f"systemd-run -q --unit=good {run} python3 -m http.server 8000; discoctl wait shop")
    time.sleep(60)  # Prometheus sees it usable
    loop = "-p Restart=always -p RestartSec=20s"
    first.do(f"systemctl stop good; systemd-run -q {loop} {run} sh -c 'sleep 20; exit 1'")
    fleet.shut_down("h4")
    third.write("/etc/discoagent/agent.d/zone.toml", 'lables = { zone = "a" }\n')
    third.reboot()
    assert third.finish_boot() == "degraded"

    expected = {("DiscoagentAgentDown", door_of(it)) for it in (3, 4)}
    expected.add(("DiscoagentServiceDown", "shop"))
    firing = 'ALERTS{alertstate="firing"}'
    until(lambda: fleet.prometheus.alerts(firing) >= expected, "the alerts", 600)
    assert not watched(lambda: expected - fleet.prometheus.alerts(firing), 120)

    third.path("/etc/discoagent/agent.d/zone.toml").unlink()
    third.do(block(RUNBOOKS, "An agent is down"))
    ended = ("DiscoagentAgentDown", door_of(3))
    until(lambda: ended not in fleet.prometheus.alerts("ALERTS"), "its alert to end", 300)

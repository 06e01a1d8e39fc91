"""Three hosts patch themselves from the runbook's timer, behind nginx and under steady requests.

A fourth host has nginx, with the manual's template. Nobody types a command on the three.
"""

import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial

import pytest

from tests.doors.programs import get
from tests.examples.alert_rules import evaluate, expectation, series
from tests.house.project import ROOT
from tests.lab.installed import BIN, PROGRAMS, installed, program
from tests.lab.netlab import NetLab
from tests.lab.test_service_proxies import (
    PORTS,
    by_unit,
    guide_block,
    has_even_shares,
    requesting,
)
from tests.lab.waiting import until, watched
from tests.manual.documents import MANUAL

PROXY, SERVERS = 1, (2, 3, 4)
SETTLE_SECONDS = 20  # the default
RUNBOOK = (MANUAL / "runbooks.md").read_text(encoding="utf-8")
PATCH_UNITS = dict(re.findall(r"(?ms)^```ini\n# (\S+/patch\.\w+)\n(.*?)^```", RUNBOOK))
TIMER = "/etc/systemd/system/patch.timer"
AT_ONCE = "/run/systemd/system/patch.timer.d/at-once.conf"
PATCHED, MENDED = "/srv/patched", "/run/mended"
# It notes which instances were usable meanwhile.
INSTALL_PATCHES = f"#!/bin/sh\ndiscoctl list web -o json >> {PATCHED}\n"
WEB = (ROOT / "examples/systemd/web.service").read_text(encoding="utf-8")
SERVER = "python3 -m http.server 8080"
START_SCRIPT = f"""#!/bin/sh
cd /srv/www
if [ -e {PATCHED} ] && [ ! -e {MENDED} ]; then {{fault}}; fi
exec {SERVER} 2> /dev/null
"""
LISTENS_LATE = f"until [ -e {MENDED} ]; do sleep 0.2; done"
DIES = f"timeout 5 {SERVER} 2> /dev/null; exit 1"
AN_HOUR_LATER = """import time
time.time_ns = lambda real=time.time_ns: real() + 3_601 * 10**9
"""


class Rollout:
    """The servers by name, the proxy, and the answers that its client has got."""

    def __init__(self, lab, proxy, servers, answers):
        self._lab, self.proxy, self.servers, self._answers = lab, proxy, servers, answers
        self.waiting = set(servers)

    def begin(self):
        """Let all timers elapse together."""
        self.wait_for_answers(self.servers)
        self._answers.clear()
        hosts = self.servers.values()
        for host in hosts:
            arm_timer(host)
        start_timers(hosts)
        for host in hosts:
            until(lambda host=host: is_waiting(host), "its timer")

    def hosts_off(self):
        return {name for name in self.waiting if self.servers[name].is_off()}

    def next_shutdown(self):
        """Return the one host that goes off next. All that have not had their turn still wait."""
        (name,) = until(self.hosts_off, "a host to reboot")
        self._lab.link(int(name[1:]), up=False)
        self.waiting.remove(name)
        assert self.proxy.turns() == {name}
        assert all(is_waiting(self.servers[it]) for it in self.waiting)
        return name

    def boot(self, name):
        """Return the nodes with a usable instance while this one was patched, which was once."""
        host = self.servers[name]
        self._lab.link(int(name[1:]), up=True)
        host.switch_on()
        host.finish_boot()
        return sorted(re.findall(r'"node": ?"(\w+)"', host.path(PATCHED).read_text()))

    def stays_at(self, name, seconds):
        """Demand that the rollout does not go on, and that the waiting commands name the host."""
        assert not watched(lambda: self.hosts_off() or self.proxy.turns() != {name}, seconds)
        for host in map(self.servers.get, self.waiting):
            assert is_waiting(host)
            assert f"waiting: {name} has a turn (patches, job" in patch_log(host)

    def wait_for_answers(self, names):
        until(partial(has_even_shares, self._answers, set(names)), f"nginx to use {set(names)}")

    def failures(self):
        return [it for it in self._answers if it not in self.servers]


def arm_timer(host):
    """Let the timer elapse as soon as it is started, but only in this boot."""
    host.write(TIMER, re.sub("OnCalendar=.*", "OnCalendar=2001-01-01", PATCH_UNITS[TIMER]))
    host.path(AT_ONCE).parent.mkdir()
    host.write(AT_ONCE, "[Timer]\nOnActiveSec=1ms\n")
    host.check("systemctl", "enable", "patch.timer")


def start_timers(hosts):
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda it: it.check("systemctl", "start", "patch.timer"), hosts))


def is_waiting(host):
    return host.property("ActiveState", "patch.service") == "activating"


def patch_log(host):
    return host.check("journalctl", "-q", "-o", "cat", "--unit=patch.service")


def boot_host(stack, lab, number, tree):
    config = f'node = "h{number}"\nbind = "{lab.ipv4(number)}:7800"\ninsecure = true\n'
    config += f'join = ["{lab.ipv4(PROXY)}:7800"]\n'
    within = lab.command(number, [])
    return stack.enter_context(installed(config=config, tree=tree, within=within))


@contextmanager
def rollout(fault=":", unit=WEB):
    """Begin a rollout. `fault` is what the patch makes the start script of `web` do."""
    tree = PATCH_UNITS | {
        "/usr/local/sbin/install-patches": INSTALL_PATCHES,
        "/etc/systemd/system/web.service": unit.replace(SERVER, "/srv/start"),
        "/srv/start": START_SCRIPT.format(fault=fault),
    }
    with NetLab(len(SERVERS) + 1) as lab, ExitStack() as stack, ThreadPoolExecutor() as pool:
        proxy = boot_host(stack, lab, PROXY, {})
        proxy.check("systemctl", "start", "discoagent", "nginx")
        servers = {
            f"h{it}": boot_host(stack, lab, it, tree | {"/srv/www/index.html": f"h{it}"})
            for it in SERVERS
        }
        enable = ("systemctl", "enable", "--now", "discoagent", "web")
        list(pool.map(lambda it: it.check(*enable), servers.values()))
        by_unit(proxy, guide_block("nginx", "jinja"))
        answers = stack.enter_context(requesting(lab, partial(get, PORTS["nginx"])))
        running = Rollout(lab, proxy, servers, answers)
        running.begin()
        yield running
        assert running.failures() == []


@pytest.mark.lab
def test_hosts_reboot_one_after_another_and_no_request_fails():
    with rollout() as it:
        while it.waiting:
            name = it.next_shutdown()
            assert it.boot(name) == sorted(it.servers.keys() - {name})
        it.wait_for_answers(it.servers)


def alert_names(holder, metrics, directory):
    """Evaluate the shipped rules on the real sample."""
    ((name, age),) = re.findall(r'(?m)^discoagent_turn_age_seconds.*holder="(\w+)".* (.+)', metrics)
    labels = {"job": "discoagent-agents", "holder": name}
    inputs = [series("discoagent_turn_age_seconds", labels, [float(age)] * 2)]
    query = 'count by (holder) (ALERTS{alertname="DiscoagentTurnStuck", alertstate="firing"})'
    evaluate(directory, inputs, [expectation(query, 15, [{"holder": holder}] if holder else [])])


@pytest.mark.soak
def test_a_host_that_does_not_return_stops_the_rollout_and_is_named(tmp_path):
    with rollout() as it:
        proxy, lost = it.proxy, it.next_shutdown()
        metrics = partial(proxy.check, "curl", "-sf", "http://127.0.0.1:8500/metrics")
        proxy.check("systemctl", "start", "discoagent-http")
        it.stays_at(lost, 2 * SETTLE_SECONDS)
        for name in it.waiting:
            assert re.search(f"{lost} has a turn .*, and is away", patch_log(it.servers[name]))
        assert "took a turn" not in proxy.ctl("doctor").stdout
        alert_names(None, metrics(), tmp_path)

        proxy.write(f"{BIN}/discoagent", program(AN_HOUR_LATER + PROGRAMS["discoagent"]))
        proxy.check("systemctl", "restart", "discoagent", "discoagent-http")
        assert f"{lost} took a turn at maintenance over an hour ago" in proxy.ctl("doctor").stdout
        alert_names(lost, metrics(), tmp_path)

        proxy.check(f"{BIN}/discoctl", "traffic", "end-turn", "--node", lost)
        assert it.boot(it.next_shutdown()) == sorted(it.waiting)


@pytest.mark.soak
@pytest.mark.parametrize(
    ("fault", "unit"),
    [(LISTENS_LATE, WEB.replace(" --check tcp", "")), (DIES, WEB)],
    ids=["listens-late-without-a-check", "dies-after-5s-and-restarts"],
)
def test_a_service_that_is_not_back_holds_the_rollout_at_one_host(fault, unit):
    with rollout(fault, unit) as it:
        first = it.next_shutdown()
        it.boot(first)
        it.stays_at(first, 3 * SETTLE_SECONDS)
        host = it.servers[first]
        assert re.search("services (are back|stay up): web", host.ctl("doctor").stdout)

        host.path(MENDED).touch()
        assert it.boot(it.next_shutdown()) == sorted({first, *it.waiting})

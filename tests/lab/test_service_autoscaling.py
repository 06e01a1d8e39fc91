"""A group that follows the page "Autoscaling", behind nginx and under POSTs without retries.

`Cloud` starts and terminates the hosts. The proxy is a member outside the group, and no seed.
"""

import http.client
import json
import re
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager

import pytest

from discoagent.model.cluster_key import ClusterKey
from tests.examples.alert_rules import RULES, STEP, evaluate, expectation, series
from tests.house.project import ROOT
from tests.lab.documented import ENVIRONMENT, block
from tests.lab.installed import BIN, installed, program
from tests.lab.netlab import NetLab
from tests.lab.test_alerts import AGENTS, CLUSTER, scrape
from tests.lab.test_service_proxies import (
    PORTS,
    by_unit,
    guide_block,
    has_even_shares,
    requesting,
)
from tests.lab.waiting import DEADLINE, until, watched
from tests.manual.documents import MANUAL

PAGE = MANUAL / "autoscaling.md"
OLD, NEW = ClusterKey(b"o" * 32), ClusterKey(b"n" * 32)
PROXY, HOSTS = 1, 7
TIMER_SECONDS = 60  # at most, until a host is down and the page's timer has run
HELD_SCRAPES = 80  # the last one is repeated beyond the longest `for` that needs no fault
SERVER = """
import http.server, pathlib
NAME = pathlib.Path("/srv/instance_id").read_bytes()
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(200)
        self.end_headers()
        self.wfile.write(NAME)
    def log_message(self, *_):
        pass
http.server.ThreadingHTTPServer(("", 8080), Handler).serve_forever()
"""
WEB = (ROOT / "examples/systemd/web.service").read_text(encoding="utf-8")
IMAGE = dict(re.findall(r"(?ms)^```\w+\n# (/etc/\S+)\n(.*?)^```", PAGE.read_text("utf-8"))) | {
    # Without a drain of its own, so that only the page's unit protects the requests.
    "/etc/systemd/system/web.service": WEB.replace(" --drain 2s", "").replace(
        "python3 -m http.server 8080", "/srv/server"
    ),
    "/srv/server": program(SERVER),
    "/usr/local/bin/cloud-init": "#!/bin/sh\ncat /srv/$2\n",
    "/usr/local/bin/fetch-cluster-key": "#!/bin/sh\ncat /srv/secret\n",
    "/usr/local/bin/list-hosts": "#!/bin/sh\ncat /srv/addresses\n",
    "/usr/local/bin/list-instances": "#!/bin/sh\ncat /srv/instances\n",
    "/usr/local/bin/patch": "#!/bin/sh\nuntil [ -e /run/go ]; do sleep 1; done; touch /srv/done\n",
}


def name(number):
    return f"i-{number:04x}"


def shell(host, script):
    return host.run(*ENVIRONMENT, "sh", "-ec", script, timeout=3 * DEADLINE)


class Cloud:
    """`hosts` are those that exist, by number. `monitored` have passed their gate."""

    def __init__(self, lab, stack):
        self._lab, self._stack = lab, stack
        self.hosts, self.monitored, self.secret = {}, set(), OLD.to_text()

    def launch(self, *numbers):
        for number in numbers:
            within = self._lab.command(number, [])
            host = self._stack.enter_context(installed(tree=IMAGE, within=within))
            assert shell(host, block(PAGE, "Build the image")).returncode == 0
            host.reboot()
            host.write("/srv/instance_id", name(number))
            host.write("/srv/secret", self.secret)
            self.hosts[number] = host
        self._publish()
        with ThreadPoolExecutor() as pool:
            list(pool.map(self._run_user_data, numbers))

    def _run_user_data(self, number):
        script = block(PAGE, "Start a host")
        if number == PROXY:  # it has no `web`
            script = re.sub(r"discoctl wait .* && | web$", "", script, flags=re.MULTILINE)
        done = shell(self.hosts[number], script)
        assert done.returncode == 0, done.stderr
        self.hosts[number].check("systemctl", "start", "discoagent-http")
        self.monitored.add(number)

    def terminate(self, number, *, has_power=True):
        self.monitored.remove(number)
        host = self.hosts.pop(number)
        if not has_power:
            self._lab.link(number, up=False)
        host.halt()
        self._publish()

    def _publish(self):
        addresses = [self._lab.ipv4(it) for it in self.hosts if it != PROXY]
        for host in self.hosts.values():
            for file, words in (("addresses", addresses), ("instances", map(name, self.hosts))):
                host.write("/srv/new", "\n".join(words))
                host.path("/srv/new").replace(host.path(f"/srv/{file}"))

    def names(self):
        return set(map(name, self.hosts))

    def knows_only_existing_hosts(self):
        views = (it.told("members") for it in self.hosts.values())
        return all({it["node"] for it in view} == self.names() for view in views)

    def complaints(self):
        reports = (host.ctl("doctor", "-o", "json").stdout for host in self.hosts.values())
        return [it for report in reports for it in json.loads(report) if it["state"] != "ok"]


def post():
    with closing(http.client.HTTPConnection("127.0.0.1", PORTS["nginx"], DEADLINE)) as connection:
        connection.request("POST", "/", b"order")
        return connection.getresponse().read().decode()


@contextmanager
def prometheus(lab, cloud):
    """Scrape as Prometheus would, which learns its targets from the cloud."""
    scrapes, ended = [], threading.Event()

    def scrape_all():
        samples = {}
        for job, number in [(CLUSTER, PROXY), *((AGENTS, it) for it in set(cloud.monitored))]:
            try:
                found = scrape(lab, job, number, expected=["web"])
            except OSError:
                found = {"up": 0}
            samples |= {(job, number, sample): value for sample, value in found.items()}
        scrapes.append(samples)

    def run():
        while not ended.wait(STEP):
            scrape_all()
        scrape_all()

    with ThreadPoolExecutor() as pool:
        running = pool.submit(run)
        try:
            yield scrapes
        finally:
            ended.set()
            running.result()


def assert_no_alert(scrapes, directory):
    scrapes = [*scrapes, *[scrapes[-1]] * HELD_SCRAPES]
    inputs = []
    for key in sorted(set().union(*scrapes)):
        job, number, sample = key
        if (metric := sample.partition("{")[0]) in RULES:
            labels = dict(re.findall(r'(\w+)="(.*?)"', sample), job=job, instance=name(number))
            inputs.append(series(metric, labels, [it.get(key) for it in scrapes]))
    times = range(0, len(scrapes) * STEP, STEP)
    evaluate(
        directory, inputs, [expectation('ALERTS{alertstate="firing"}', it, []) for it in times]
    )


def start_rollout(cloud, numbers):
    """Let each host ask for a turn; return the one that gets the first."""
    for number in numbers:
        cloud.hosts[number].check(
            "systemd-run", "--unit=patch", f"{BIN}/discoctl", "turn", "--", "/usr/local/bin/patch"
        )
    (holder,) = until(cloud.hosts[PROXY].turns, "the first turn")
    (first,) = (it for it in numbers if name(it) == holder)
    for number in set(numbers) - {first}:
        cloud.hosts[number].write("/run/go", "")
    return first


@pytest.mark.lab
@pytest.mark.release_only
@pytest.mark.timeout(1200)
def test_a_group_replaces_its_hosts_and_its_key_without_an_operator(tmp_path):
    with NetLab(HOSTS) as lab, ExitStack() as stack:
        cloud = Cloud(lab, stack)
        cloud.launch(2, 3, 4)
        cloud.launch(PROXY)
        proxy = cloud.hosts[PROXY]
        proxy.check("systemctl", "start", "nginx")
        by_unit(proxy, guide_block("nginx", "jinja").replace("error timeout;", "off;"))

        def wait_for_shares(answers, nodes):
            until(lambda: has_even_shares(answers, nodes - {name(PROXY)}), f"nginx to use {nodes}")

        with requesting(lab, post) as answers:
            wait_for_shares(answers, cloud.names())
        with requesting(lab, post) as answers, prometheus(lab, cloud) as scrapes:
            proxy.write("/srv/new.key", NEW.to_text())
            proxy.write("/srv/stored.key", OLD.to_text().rstrip())
            append = block(PAGE, "Keep the template valid").splitlines()[-1]
            assert shell(proxy, f"cd /srv; {append}").returncode == 0
            cloud.secret = proxy.path("/srv/stored.key").read_text()
            rotation = block(PAGE, "Keep the template valid", 1).replace("new.key", "/srv/new.key")
            rotation = rotation.replace("NEW", NEW.fingerprint).replace("OLD", OLD.fingerprint)
            install, use, remove = rotation.splitlines()

            killed = start_rollout(cloud, (2, 3, 4))
            wait_for_shares(answers, cloud.names() - {name(killed)})
            cloud.terminate(killed, has_power=False)
            for line in (install, use, remove):
                assert watched(lambda it=line: not shell(proxy, it).returncode, 2 * TIMER_SECONDS)
            cloud.launch(5)  # with the removed key first

            for number in {2, 3, 4} - {killed}:
                assert watched(cloud.hosts[number].path("/srv/done").exists, 3 * TIMER_SECONDS)
            until(lambda: not proxy.turns(), "the end of the rollout")

            cloud.secret = NEW.to_text()
            proxy.write("/etc/discoagent/cluster.key", NEW.to_text())
            proxy.check(f"{BIN}/discoctl", "reload")
            cloud.launch(6, 7)
            for number in sorted(cloud.hosts.keys() - {PROXY, 6, 7}):
                cloud.terminate(number)
            assert watched(cloud.knows_only_existing_hosts, 2 * TIMER_SECONDS)
            wait_for_shares(answers, cloud.names())
            assert watched(lambda: not cloud.complaints(), 3 * TIMER_SECONDS), cloud.complaints()
            verify = block(PAGE, "Forget terminated hosts")
            assert shell(proxy, verify.replace("ID", name(6))).returncode == 0
            assert shell(proxy, verify.replace("ID", name(killed))).returncode == 1

        assert [it for it in answers if not re.fullmatch(r"i-\w{4}", it)] == []
    assert_no_alert(scrapes, tmp_path)


@pytest.mark.lab
@pytest.mark.release_only
@pytest.mark.timeout(300)
def test_the_unit_ends_its_own_drains_but_not_those_of_an_operator():
    config = {"/etc/discoagent/agent.toml": f'node = "{name(1)}"\n', "/srv/instance_id": name(1)}
    with installed(tree=IMAGE | config) as host:

        def states():
            return {it["service"]: it["state"] for it in host.told("list", "--all")}

        host.check("systemctl", "enable", "--now", "discoagent", "drain.service")
        for service in ("db", "cache", "queue"):
            host.check(f"{BIN}/discoctl", "register", service, "--static")
        host.check(f"{BIN}/discoctl", "drain", "db")
        host.check("systemctl", "stop", "drain.service")
        assert set(states().values()) == {"draining"}

        host.check("systemctl", "start", "drain.service")
        expected = {"db": "draining", "cache": "passing", "queue": "passing"}
        assert states() == expected

        host.reboot()
        host.check("systemctl", "start", "drain.service")  # waits for the job of the boot
        assert states() == expected

"""A group that follows the page "Autoscaling", behind nginx and under POSTs without retries.

The proxy and one more host are members outside the cloud.
"""

import http.client
import json
import re
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest

from discoagent.model.cluster_key import ClusterKey
from tests.examples.alert_rules import RULES, STEP, evaluate, expectation, series
from tests.lab.cloud import EXISTING, IMAGE, PAGE, USER_DATA, name, new_cloud, shell
from tests.lab.documented import block
from tests.lab.installed import BIN, installed
from tests.lab.test_alerts import AGENTS, CLUSTER, scrape
from tests.lab.test_service_proxies import (
    PORTS,
    by_unit,
    guide_block,
    has_even_shares,
    requesting,
)
from tests.lab.waiting import DEADLINE, until, watched

pytestmark = [pytest.mark.lab, pytest.mark.release_only, pytest.mark.timeout(1200)]

OLD, NEW = ClusterKey(b"o" * 32), ClusterKey(b"n" * 32)
KEY_FILE = "/etc/discoagent/cluster.key"
PROXY, OTHER, HOSTS = 1, 8, 8
TIMER_SECONDS = 60  # at most, until a host is down and the page's timer has run
HELD_SCRAPES = 80  # the last one is repeated beyond the longest `for` that needs no fault


def states(host):
    return {it["node"]: it["state"] for it in host.told("members")}


def knows_only_running_hosts(cloud):
    return all(states(it).keys() == cloud.names() for it in cloud.hosts.values())


def complaints(cloud):
    reports = (host.ctl("doctor", "-o", "json").stdout for host in cloud.hosts.values())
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


def begin_rotation(cloud, host):
    """Store both keys; return the page's three commands, for this host."""
    host.write("/srv/new.key", NEW.to_text())
    host.write("/srv/stored.key", OLD.to_text().rstrip())
    append = block(PAGE, "Keep the template valid").splitlines()[-1]
    assert shell(host, f"cd /srv; {append}").returncode == 0
    cloud.store("secret", host.path("/srv/stored.key").read_text())
    rotation = block(PAGE, "Keep the template valid", 1).replace("new.key", "/srv/new.key")
    return rotation.replace("NEW", NEW.fingerprint).replace("OLD", OLD.fingerprint).splitlines()


def end_rotation(cloud):
    cloud.store("secret", NEW.to_text())
    for host in cloud.hosts.values():
        host.write(KEY_FILE, NEW.to_text())
        host.check(f"{BIN}/discoctl", "reload")


def terminate_in_its_turn(cloud, number):
    """Cut a host's power. It keeps its turn for as long as the listing has terminated hosts."""
    proxy = cloud.hosts[PROXY]
    cloud.store("listed-states", f"{EXISTING},terminated")
    cloud.terminate(number, has_power=False)
    until(lambda: states(proxy)[name(number)] == "down", "the host to be down")
    proxy.check("systemctl", "start", "forget.service")
    assert proxy.turns() == {name(number)}
    cloud.store("listed-states", EXISTING)


def is_verified(host, number):
    verify = block(PAGE, "Forget terminated hosts")
    return shell(host, verify.replace("ID", name(number))).returncode == 0


def test_a_group_replaces_its_hosts_and_its_key_without_an_operator(tmp_path):
    with new_cloud(HOSTS, tmp_path, OLD) as cloud:
        lab = cloud.lab
        for number in (2, 3, 4):
            cloud.launch(number)
        cloud.admit(2, 3, 4)
        proxy = cloud.add_outside(PROXY)
        cloud.add_outside(OTHER)
        proxy.check("systemctl", "start", "nginx")
        by_unit(proxy, guide_block("nginx", "jinja").replace("error timeout;", "off;"))

        def wait_for_shares(answers, numbers):
            nodes = set(map(name, numbers))
            until(lambda: has_even_shares(answers, nodes), f"nginx to use {nodes}")

        with requesting(lab, post) as answers:
            wait_for_shares(answers, cloud.servers())
        with requesting(lab, post) as answers, prometheus(lab, cloud) as scrapes:
            rotation = begin_rotation(cloud, proxy)
            killed = start_rollout(cloud, (2, 3, 4))
            wait_for_shares(answers, cloud.servers() - {killed})
            terminate_in_its_turn(cloud, killed)
            for line in rotation:
                assert watched(lambda it=line: not shell(proxy, it).returncode, 2 * TIMER_SECONDS)
            public = cloud.launch(5, is_public=True)  # with the removed key first
            cloud.admit(5)
            assert public.told("status")["advertise"] == f"{lab.ipv4(5)}:7800"

            for number in {2, 3, 4} - {killed}:
                assert watched(cloud.hosts[number].path("/srv/done").exists, 3 * TIMER_SECONDS)
            until(lambda: not proxy.turns(), "the end of the rollout")

            end_rotation(cloud)
            proxy.check(f"{BIN}/discoctl", "traffic", "pause", "--node", name(5))
            cloud.launch(6)
            cloud.admit(6)
            for number in sorted(cloud.servers() - {6}):
                cloud.terminate(number)
            assert watched(lambda: knows_only_running_hosts(cloud), 2 * TIMER_SECONDS)
            assert [it["node"] for it in proxy.told("traffic", "list")["rules"]] == [name(5)]
            wait_for_shares(answers, cloud.servers())
            assert watched(lambda: not complaints(cloud), 3 * TIMER_SECONDS), complaints(cloud)
            assert (is_verified(proxy, 6), is_verified(proxy, killed)) == (True, False)
        assert [it for it in answers if not re.fullmatch(r"i-\w{4}", it)] == []

        cloud.terminate(6)  # the group returns from zero
        cloud.launch(7)
        cloud.admit(7)
        for number in (PROXY, OTHER):
            assert [it["node"] for it in cloud.hosts[number].told("list", "web")] == [name(7)]
    assert_no_alert(scrapes, tmp_path)


def test_a_stopped_host_misses_a_rotation_and_fetches_the_key_at_its_boot(tmp_path):
    with new_cloud(3, tmp_path, OLD) as cloud:
        staying, stopped = cloud.launch(1), cloud.launch(2)
        cloud.admit(1, 2)
        cloud.stop(2)
        newer = cloud.launch(3)
        cloud.admit(3)
        staying.check("systemctl", "start", "forget.service")
        assert (states(staying)[name(2)], is_verified(staying, 2)) == ("left", True)

        install, use, remove = begin_rotation(cloud, staying)
        assert [shell(staying, it).returncode for it in (install, use, remove)] == [0, 0, 5]
        staying.reboot()
        cloud.admit(1)
        assert shell(newer, remove).returncode == 0  # it has never known the stopped host
        end_rotation(cloud)
        cloud.start(2)

        cloud.admit(2)
        until(lambda: states(stopped) == dict.fromkeys(cloud.names(), "alive"), "all to be alive")
        assert watched(lambda: not complaints(cloud), DEADLINE), complaints(cloud)

        key = stopped.path(KEY_FILE).read_text()
        for fetch in ("echo half; exit 1", "true"):
            stopped.write("/usr/local/bin/fetch-cluster-key", f"#!/bin/sh\n{fetch}\n")
            stopped.reboot()
            assert (cloud.passes_gate(2), stopped.path(KEY_FILE).read_text()) == (False, key)
            stopped.check(f"{BIN}/discoctl", "converged", "--wait", "1m")


def test_a_host_whose_service_is_unusable_does_not_report_ready(tmp_path):
    with new_cloud(2, tmp_path, OLD) as cloud:
        cloud.add_outside(1)
        broken = {"/srv/server": "#!/bin/sh\nexec sleep infinity\n"}

        host = cloud.launch(2, user_data=USER_DATA.replace(" 5m", " 5s"), tree=broken)

        assert not cloud.passes_gate(2)
        host.check(f"{BIN}/discoctl", "converged", "--wait", "1m")


def test_the_unit_ends_its_own_drains_but_not_those_of_an_operator():
    config = {"/etc/discoagent/agent.toml": 'node = "no-instance-id"\n'}
    with installed(tree=IMAGE | config) as host:

        def listed():
            return {it["service"]: it["state"] for it in host.told("list", "--all")}

        host.check("systemctl", "enable", "--now", "discoagent", "drain.service")
        for service in ("db", "cache", "queue"):
            host.check(f"{BIN}/discoctl", "register", service, "--static")
        host.check(f"{BIN}/discoctl", "drain", "db")
        host.check("systemctl", "stop", "drain.service")
        assert set(listed().values()) == {"draining"}

        host.check("systemctl", "start", "drain.service")
        expected = {"db": "draining", "cache": "passing", "queue": "passing"}
        assert listed() == expected

        host.reboot()
        host.check("systemctl", "start", "drain.service")  # waits for the job of the boot
        assert listed() == expected

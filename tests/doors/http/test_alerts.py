"""A real Prometheus with the files of `examples/prometheus` scrapes two real datacenters over TLS.

All durations in the files are shortened by the same factor. While `west` has a fault for each rule,
the agents and doors of `east` restart one after the other. That test is in the soak, because the
lab has real faults in `test_alerts.py`, and planned restarts in `test_service_routine.py`.
"""

import http.client
import itertools
import json
import os
import re
import signal
import socket
import threading
import time
from contextlib import ExitStack, closing, contextmanager, suppress
from urllib.parse import urlencode

import pytest

from discoagent import Check, Disco
from tests.agent.harness import own_loopback, scratch_directory, start_agent
from tests.agent.sites import Sites
from tests.doors.programs import missing
from tests.doors.tls_door import LOCALHOST, READ_TOKEN, TlsDoor, block
from tests.examples.alert_rules import ALERTS, CONFIG, RULES, shortened
from tests.processes import Running
from tests.waiting import DEADLINE, wait_until

pytestmark = [
    pytest.mark.doors,
    pytest.mark.skipif(bool(missing("prometheus")), reason=f"missing: {missing('prometheus')}"),
]

FASTER = 20
FIRING_SECONDS_MAX = 70  # a scrape that fails on a busy machine restarts the wait of a rule
IMPATIENT = {"remote": {"hide_after": "5s"}, "timing": {"restart_grace": "0s"}}
PORTS = itertools.count(18_500)  # on an address that only this process uses


class Door:
    """A door with TLS that keeps its address when it starts again."""

    def __init__(self, stack, agent):
        self.address = f"{own_loopback()}:{next(PORTS)}"
        self._stack, self._socket = stack, agent.socket
        self._directory = stack.enter_context(scratch_directory())
        self.start()

    def start(self):
        door = TlsDoor(self._socket, self._directory, {"tls_listen": self.address})
        self.running = self._stack.enter_context(door)

    def stop(self):
        self.running.signal(signal.SIGTERM)
        assert self.running.code() == 0


class Prometheus(Running):
    """`jobs` has the doors of each job. The job `NAME-SUFFIX` is a copy of the example's `NAME`."""

    def __init__(self, directory, jobs):
        config, *examples = re.split(r"(?m)^(?=  - job_name: )", shortened(CONFIG, FASTER))
        for name, doors in jobs.items():
            kind = name.rpartition("-")[0]
            (example,) = (it for it in examples if f"job_name: {kind} " in it)
            targets = f"targets: {[it.address for it in doors]}"
            config += re.sub(r"targets: .*", targets, example.replace(kind, name))
        config = re.sub("/etc/prometheus|/usr/share/discoagent", str(directory), config)
        for file, text in {
            "prometheus.yml": config.replace("ca_file:", "server_name: localhost, ca_file:"),
            "alerts.yml": shortened(RULES, FASTER),
            "discoagent-ca.pem": block(LOCALHOST, "CERTIFICATE"),
            "discoagent.token": READ_TOKEN,
        }.items():
            (directory / file).write_text(text)
        self._address = f"{own_loopback()}:{next(PORTS)}"
        flags = [f"--config.file={directory}/prometheus.yml", f"--storage.tsdb.path={directory}/db"]
        super().__init__(["prometheus", *flags, f"--web.listen-address={self._address}"])

    def series(self, query):
        """Return the labels of each series in the result of a query."""
        connection = http.client.HTTPConnection(self._address, timeout=DEADLINE)
        with closing(connection):
            connection.request("GET", f"/api/v1/query?{urlencode({'query': query})}")
            return [it["metric"] for it in json.load(connection.getresponse())["data"]["result"]]

    def wait_for(self, query, count=1):
        wait_until(lambda: len(self.series(query)) == count)

    def alerts(self, matchers):
        """Return the name and the subject of each such alert since the start."""
        subjects = ("service", "node", "datacenter", "instance", "job")
        return {
            (it["alertname"].removeprefix("Discoagent"), next(filter(None, map(it.get, subjects))))
            for it in self.series(f"count_over_time(ALERTS{{{matchers}}}[1h])")
        }


@contextmanager
def starved(agent):
    """Stop an agent again and again, but never for so long that its door gives up on it."""
    ended = threading.Event()

    def starve():
        while not ended.wait(0.5):
            os.kill(agent.pid, signal.SIGSTOP)
            time.sleep(1.2)
            os.kill(agent.pid, signal.SIGCONT)

    thread = threading.Thread(target=starve)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


def sick_agent(stack):
    """Start an agent whose only seed refuses connections, and whose disk is full."""
    seed = stack.enter_context(socket.socket())
    seed.bind((own_loopback(), 0))
    directory = stack.enter_context(scratch_directory())
    join, full_disk = ["{}:{}".format(*seed.getsockname())], "tests.agent.programs.full_disk"
    return stack.enter_context(start_agent(directory, "sick", join=join, program=full_disk))


def restart(prometheus, sites, node, door):
    """Restart an agent of `east` and its door, so slowly that Prometheus sees each step."""
    up = f'up{{job="discoagent-cluster-east", instance="{door.address}"}}'
    assert sites["east"][node].stop() == 0
    prometheus.wait_for(f"{up} == 0")
    door.stop()
    prometheus.wait_for('discoagent_service_instances{job=~".*-east", state="restarting"}')
    sites.start("east", node)
    door.start()
    sites["east"].wait_acquainted()
    prometheus.wait_for(f"{up} == 1")
    prometheus.wait_for('discoagent_service_instances{job=~".*-east", state="restarting"}', 0)


@pytest.mark.soak
def test_each_fault_fires_its_alert_and_a_rolling_restart_none(tmp_path):
    with ExitStack() as stack:
        sites = stack.enter_context(Sites("east", "west"))
        sites.settings["west", "g1"] |= IMPATIENT
        sites["west"]["g1"].stop()
        sites.start("west", "g1")
        sites["west"].wait_acquainted()
        sick = sick_agent(stack)
        east = {node: Door(stack, agent) for node, agent in sites["east"].agents.items()}
        beside = (*sites["west"].agents.values(), sick, sites["west"]["g1"])
        west, lost, of_sick, off = (Door(stack, it) for it in beside)
        for node, service in (("g1", "web"), ("a", "db")):
            with Disco(sites["east"][node].socket, timeout=DEADLINE) as disco:
                disco.register(service, port=80, static=True)
        disco = stack.enter_context(Disco(sites["west"]["g1"].socket, timeout=DEADLINE))
        mail = stack.enter_context(Running(["sleep", "600"]))
        disco.register("mail", port=25, pid=mail.process.pid)
        disco.register("well", port=81, static=True)
        disco.register("web", id="w", port=80, static=True, check=Check.ttl("1h"))
        disco.ttl("web/w", "pass")
        jobs = {
            "discoagent-cluster-east": east.values(),
            "discoagent-agents-east": east.values(),
            "discoagent-cluster-west": [west, lost],
            "discoagent-agents-west": [west, of_sick, lost, off],
            "discoagent-cluster-lost": [lost],
        }
        prometheus = stack.enter_context(Prometheus(tmp_path, jobs))
        stack.enter_context(starved(sick))
        prometheus.line("Server is ready to receive web requests")
        prometheus.wait_for("up == 1", sum(map(len, jobs.values())))
        prometheus.wait_for('discoagent_service_usable_instances{job=~".*-west"} == 1', 6)

        off.stop()
        mail.kill()
        disco.ttl("web/w", "fail")
        sites["west"]["a"].kill()
        sites.relays["east", "g1"].cut()  # the way from west to east
        for node, door in east.items():
            restart(prometheus, sites, node, door)

        assert prometheus.alerts('job=~".*-east", alertstate="firing"') == set()
        assert not prometheus.alerts(
            'job=~".*-east", alertname=~".*(Service|Node).*"'
        )  # or pending

        faults = {
            ("ServiceDown", "web"),
            ("ServiceDown", "db"),  # it is expected, and was never registered
            ("ServiceGone", "mail"),
            ("NodeDown", "a"),
            ("DatacenterUnreachable", "east"),
            ("ClusterUnobserved", "discoagent-cluster-lost"),
            ("AgentDown", lost.address),  # its door runs
            ("AgentDown", off.address),
            ("AgentAlone", of_sick.address),
            ("AgentOverloaded", of_sick.address),
            ("StateNotWritable", of_sick.address),
        }
        firing = 'job=~".*-(west|lost)", alertstate="firing"'
        with suppress(AssertionError):  # the comparison below shows what is missing
            wait_until(lambda: prometheus.alerts(firing) >= faults, FIRING_SECONDS_MAX)
        fired = prometheus.alerts(firing)

    assert fired >= faults
    assert [it for it in fired if it[1] in {"well", "g1"}] == []
    assert {f"Discoagent{name}" for name, _ in faults} == {*ALERTS}


@pytest.mark.release_only
def test_the_loss_of_the_last_gateway_outlasts_a_restart_and_ends_by_the_manual(tmp_path):
    alert = 'ALERTS{alertname="DiscoagentDatacenterUnreachable", datacenter="west"}'
    firing = alert.replace("}", ', alertstate="firing"}')
    listed = 'discoagent_datacenter_state{datacenter="west", state="local"}'
    with ExitStack() as stack:
        sites = stack.enter_context(Sites("east", "west", remote={"hide_after": "5s"}))
        door = Door(stack, sites["east"]["a"])
        prometheus = stack.enter_context(Prometheus(tmp_path, {"discoagent-cluster-east": [door]}))
        prometheus.line("Server is ready to receive web requests")
        prometheus.wait_for('discoagent:datacenter_expected{datacenter="west"} == 1')

        with sites["east"]["g1"].raw() as asker:
            asker.ask("leave")
        sites["east"]["a"].stop()
        door.stop()
        sites.start("east", "a")
        door.start()
        prometheus.wait_for("up == 1")
        prometheus.wait_for(listed.replace("local", "unreachable") + " == 1")
        with sites["east"]["a"].raw() as asker:  # as `forget_after` does
            asker.ask("forget", node="g1")
        prometheus.wait_for(listed, 0)
        wait_until(lambda: prometheus.series(firing), FIRING_SECONDS_MAX)

        key_file = str(sites.key_file("east"))
        sites.configure("east", "a", "gateway", key_file=key_file)
        prometheus.wait_for(alert, 0)
        del sites.settings["east", "a"]["gateway"]
        sites.reload("east", "a")
        prometheus.wait_for("discoagent_datacenter_gateways > 0", 0)
        prometheus.wait_for("discoagent:datacenter_expected", 0)

"""A firewall rejects with ICMP "protocol unreachable", at which libzmq aborts the agent."""

import re
import signal
from collections import Counter
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest

from discoagent import DiscoError
from discoagent.model.cluster_key import ClusterKey, write_new
from tests.lab.cluster import Cluster, names, now
from tests.lab.sites import CONFIG, WAN_KEY, WAN_PORT, wan_address
from tests.lab.test_firewall import COUNT, icmp_errors
from tests.lab.waiting import SLACK, until
from tests.manual.documents import MANUAL
from tests.soak import in_soak

pytestmark = pytest.mark.lab

RUNBOOKS = (MANUAL / "runbooks.md").read_text(encoding="utf-8")
LOGGED = re.search(r"`(a firewall rejects connections to .*?)`", RUNBOOKS)[1]
REJECT = """table inet rejecting { chain input {
    type filter hook input priority filter;
    tcp dport { %s } reject with icmp type prot-unreachable; }; }"""
REJECTIONS = 3  # that an agent must survive in a row
JOIN_SECONDS = 3.0
BOTH = (7800, 7801)


class Scene:
    """Three healthy hosts whose agents restart after an abort, and one host with the firewall."""

    def __init__(self, cluster):
        self.cluster, self.lab = cluster, cluster.lab
        self.healthy, self.rejecting = cluster.others(4), cluster[4]
        self.flags = dict.fromkeys(cluster.hosts, ())
        self.aborted = Counter()
        self._rejections_at_start = Counter()
        self._ports = ()
        for host in self.healthy:
            self.lab.run(host.number, ["nft", COUNT])

    def start(self, host):
        seeds = [it for it in self.cluster.seeds if it != host.endpoint]
        host.start(seeds, *self.flags[host])
        host.agent.expect_end(-signal.SIGABRT)
        host.agent.expect_end(-signal.SIGSEGV)  # the dump after the abort sometimes crashes
        host.agent.expect_traceback()

    def until(self, holds, what):
        """Wait, and meanwhile restart the agents that abort, as their unit would."""

        def supervised():
            for host in self.healthy:
                if host.has_agent and host.agent.process.poll() is not None:
                    assert host.agent.line("Protocol not available")[0] in RUNBOOKS
                    self.aborted[host.node] += 1
                    assert self.aborted[host.node] == 1, f"{host.node} is in a crash loop"
                    host.kill_agent()
                    self._rejections_at_start[host] = icmp_errors(self.lab, host.number)
                    self.start(host)
            with suppress(DiscoError):  # the agent has just aborted
                return holds()

        return until(supervised, what)

    def start_healthy(self):
        for host in self.healthy:
            self.start(host)
        self.wait_until_known()
        for host in self.healthy:
            host.start_app("web")
        wanted = names(self.healthy, ["web"])
        self.until(lambda: all(it.app.shown() == wanted for it in self.healthy), "the services")
        self._since = now()

    def wait_until_known(self):
        self.until(lambda: know_each_other(self.healthy), "the agents to know each other")

    def reject(self, *ports):
        self._ports = ports
        self.lab.run(4, ["nft", REJECT % ", ".join(map(str, ports))])

    def repair(self):
        self.lab.run(4, ["nft", "delete table inet rejecting"])

    def _names_the_firewall(self, texts):
        address = self.lab.ipv4(4)
        lines = [LOGGED.replace("ADDRESS", f"{address}:{port}") for port in self._ports]
        return any(line in text for line in lines for text in texts)

    def doctor_names_the_firewall(self, host):
        return self._names_the_firewall([it.text for it in host.disco.examine()])

    def assert_survival(self, affected):
        """The affected agents survive rejections and name them, and all healthy ones replicate."""

        def has_survived(host):
            rejections = icmp_errors(self.lab, host.number) - self._rejections_at_start[host]
            return rejections >= REJECTIONS and self._names_the_firewall(host.agent.lines)

        self.until(lambda: all(map(has_survived, affected)), "the agents to survive rejections")
        self.wait_until_known()
        self.until(lambda: self.doctor_names_the_firewall(affected[0]), "a finding")

        for host in self.healthy:
            self.until(partial(host.disco.register, "later", port=80, static=True), "an answer")
        later = names(self.healthy, ["later"])
        self.until(lambda: all(it.app.shown() >= later for it in self.healthy), "the replication")
        changes = [it for host in self.healthy for it in host.app.changes(self._since)]
        assert {(it.kind, it.name) for it in changes} == {("added", it) for it in later}

    def assert_repair(self, is_repaired):
        self.repair()
        began = now()
        self.until(is_repaired, "the connection to the repaired host")
        assert now() - began < JOIN_SECONDS + SLACK
        self.until(lambda: not self.doctor_names_the_firewall(self.healthy[0]), "doctor")

    def has_joined(self):
        return know_each_other(self.cluster.hosts)


def know_each_other(hosts):
    nodes = {it.node for it in hosts}
    return all(it.disco.status()["ready"] and it.alive() >= nodes for it in hosts)


@pytest.fixture
def scene():
    with Cluster(4) as cluster:
        yield Scene(cluster)


@pytest.mark.parametrize("ports", [BOTH, (7801,), in_soak((7800,))], ids=str)
def test_a_new_host(scene, ports):
    scene.start_healthy()
    scene.reject(*ports)
    scene.start(scene.rejecting)

    scene.assert_survival(scene.healthy)
    scene.assert_repair(scene.has_joined)


@pytest.mark.parametrize("is_dead", [False, True], ids=["a rule that comes later", "dead"])
def test_a_member(scene, is_dead):
    scene.start_healthy()
    scene.start(scene.rejecting)
    scene.until(lambda: all("h4" in it.kept_peers() for it in scene.healthy), "h4 to be stored")
    scene.reject(*BOTH)
    scene.rejecting.kill_agent()
    if not is_dead:  # a restart, or its peers would connect again only after TCP's timeout
        scene.start(scene.rejecting)

    scene.assert_survival(scene.healthy)
    if is_dead:
        scene.repair()
        scene.start(scene.rejecting)
        scene.until(scene.has_joined, "its return")
    else:
        scene.assert_repair(scene.has_joined)


def test_a_seed(scene):
    scene.cluster.seeds.append(scene.rejecting.endpoint)
    scene.reject(*BOTH)
    scene.rejecting.start([])
    scene.start_healthy()

    scene.assert_survival(scene.healthy)
    scene.assert_repair(scene.has_joined)


def test_a_remote_gateway(scene):
    east, west, key = scene.healthy[0], scene.rejecting, ClusterKey.new()
    remote = f'[[gateway.remote]]\nname = "west"\naddresses = ["{wan_address(west)}"]'
    for host, name, rest in (
        (east, "east", remote),
        (west, "west", f'listen = "{wan_address(west)}"'),
    ):
        write_new(Path(scene.lab.path(host.number, WAN_KEY)), key)
        config = f'datacenter = "{name}"\n[gateway]\nkey_file = "{WAN_KEY}"\n{rest}'
        Path(scene.lab.path(host.number, CONFIG)).write_text(config, encoding="ascii")
    scene.flags[east] = ("--config", CONFIG)
    scene.reject(WAN_PORT)
    west.start([], "--config", CONFIG)
    scene.start_healthy()

    scene.assert_survival([east])
    scene.assert_repair(lambda: [it.error for it in east.disco.datacenters()] == [None, None])

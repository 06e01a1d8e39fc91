"""The shipped alert rules, with their real durations, on the series of real agents.

Three hosts pass through several states. Each settled state is scraped once, and promtool holds it
for ten minutes. As in the manual, the cluster job scrapes h1 and h2, and expects `web` and `db`.
"""

import http.client
import re
import sys
from contextlib import ExitStack, closing

import pytest

from tests.examples.alert_rules import RULES, STEP, evaluate, expectation, series
from tests.lab.cluster import Cluster
from tests.lab.hosts import SOCKET, InHost
from tests.lab.waiting import DEADLINE, watched
from tests.processes import isolated

HOLD_SECONDS = 600
CLUSTER, AGENTS = "discoagent-cluster", "discoagent-agents"
TARGETS = {CLUSTER: (1, 2), AGENTS: (1, 2, 3)}
SERVICES = {1: ["web"], 2: ["web"], 3: ["web", "db", "mail"]}
ALL = {1, 2, 3}


def scrape(lab, job, number, expected=("web", "db")):
    """Return the samples of a target by metric and labels, with the `up` that Prometheus adds."""
    with closing(http.client.HTTPConnection("127.0.0.1", 8500)) as connection:
        connection.sock = lab.socket(number)
        try:
            connection.sock.connect((connection.host, connection.port))
        except ConnectionRefusedError:
            return {"up": 0}
        query = "&".join(f"expect={it}" for it in expected)
        connection.request("GET", f"/metrics/cluster?{query}" if job == CLUSTER else "/metrics")
        response = connection.getresponse()
        text = response.read().decode()
    if response.status != 200:
        return {"up": 0}
    return {"up": 1} | {name: float(it) for name, it in re.findall(r"(?m)^(\w.*) (\S+)$", text)}


def settled(job, alive, known):
    """Return the samples which show that a target has reached a view. None: no such series."""
    if alive is None:
        return {'discoagent_members{state="alive"}': None} if job == AGENTS else {"up": 0}
    if job == AGENTS:
        return {
            'discoagent_members{state="alive"}': len(alive),
            'discoagent_door_following{door="http"}': 1,
            # On a busy machine these are 1 for a moment, which promtool would hold.
            "discoagent_overloaded": 0,
            "discoagent_state_error": 0,
        }
    usable = 'discoagent_service_usable_instances{{service="{}"}}'.format
    return {
        **{f'discoagent_node_up{{node="h{n}"}}': n in alive if n in known else None for n in ALL},
        usable("web"): len(alive),
        usable("db"): 3 in alive,
        usable("mail"): 1 if 3 in alive else None,
    }


class Recording:
    """The scrapes of each state, and the alerts that must fire at its end."""

    def __init__(self, lab):
        self._lab, self._states, self._expectations = lab, [], []

    def hold(self, name, views, alerts, *, forgotten=False):
        """Wait until each running agent sees the hosts in `views` alive, and keep that scrape.

        It must see the other hosts as down, or have `forgotten` them.
        """
        state = {}
        for job, numbers in TARGETS.items():
            for number in numbers:
                alive = views.get(number)
                wanted = settled(job, alive, alive if forgotten else ALL)
                for sample, value in self._scrape_when(job, number, wanted).items():
                    state[job, number, sample] = value
        self._states.append(state)
        query = f'group without (alertstate, severity) (ALERTS{{alertstate="firing"}}) # {name}'
        end = len(self._states) * HOLD_SECONDS - STEP
        self._expectations.append(expectation(query, end, alerts))

    def _scrape_when(self, job, number, wanted):
        samples = {}

        def present():
            nonlocal samples
            samples = scrape(self._lab, job, number)
            return {it: samples.get(it) for it in wanted}

        assert watched(lambda: present() == wanted, DEADLINE), (number, present(), wanted)
        return samples

    def check(self, directory):
        inputs = []
        for job, number, sample in sorted(set().union(*self._states)):
            metric = sample.partition("{")[0]
            if metric not in RULES:  # it would only slow promtool down
                continue
            labels = dict(re.findall(r'(\w+)="(.*?)"', sample), job=job, instance=f"h{number}")
            values = [it.get((job, number, sample)) for it in self._states]
            held = [it for it in values for _ in range(HOLD_SECONDS // STEP)]
            inputs.append(series(metric, labels, held))
        evaluate(directory, inputs, self._expectations)


def alert(name, **subject):
    job = AGENTS if "instance" in subject else CLUSTER
    return {"alertname": f"Discoagent{name}", "job": job, **subject}


def block_ports(lab, number, hook):
    chain = f"type filter hook {hook} priority 0; tcp dport {{ 7800, 7801 }} drop;"
    lab.run(number, ["nft", f"table inet firewall {{ chain ports {{ {chain} }}; }}"])


@pytest.mark.lab
def test_each_state_of_a_cluster_raises_exactly_its_alerts(tmp_path):
    healthy = dict.fromkeys(ALL, ALL)
    down, alone, dead = (
        {it: alert(name, **{label: f"h{it}"}) for it in ALL}
        for name, label in (
            ("NodeDown", "node"),
            ("AgentAlone", "instance"),
            ("AgentDown", "instance"),
        )
    )
    services_of_h3 = [alert("ServiceDown", service="db"), alert("ServiceGone", service="mail")]
    with Cluster(3) as cluster, ExitStack() as stack:
        lab, recording = cluster.lab, Recording(cluster.lab)
        cluster.start()
        argv = [sys.executable, "-m", "discoagent.doors.http", *isolated("--socket", SOCKET)]
        doors = {it: stack.enter_context(InHost(lab, it, argv)) for it in ALL}
        for number, services in SERVICES.items():
            for service in services:
                cluster[number].disco.register(service, port=80, static=True)
        recording.hold("healthy", healthy, [])

        block_ports(lab, 1, "output")
        recording.hold("h1 cannot dial", healthy | {1: {1}}, [down[2], down[3], alone[1]])

        lab.isolate(1)
        lab.run(1, ["nft", "delete table inet firewall"])
        views = {1: {1}, 2: {2, 3}, 3: {2, 3}}
        recording.hold("h1 cut off", views, [down[1], alone[1]])

        for number, node in ((1, "h2"), (1, "h3"), (2, "h1")):  # in place of waiting for an hour
            cluster[number].disco.forget(node)
        recording.hold("h1 forgotten", views, [alone[1]], forgotten=True)

        lab.heal()
        recording.hold("healed", healthy, [])

        block_ports(lab, 3, "input")
        views = {1: {1, 2}, 2: {1, 2}}
        recording.hold("h3 blocked", views | {3: ALL}, [down[3], alone[3], *services_of_h3])

        cluster.lose_power(3)
        doors[3].kill()
        recording.hold("h3 dead", views, [down[3], dead[3], *services_of_h3])

        cluster.lose_power(1, 2)  # their doors still answer
        recording.hold("all dead", {}, [alert("ClusterUnobserved"), *dead.values()])

    recording.check(tmp_path)

"""What looks at a fleet from a host of its own: a real Prometheus, and a client of the services."""

import json
import re
import signal
import subprocess
import sys
from pathlib import Path

from tests.doors.tls_door import LOCALHOST, READ_TOKEN, block
from tests.examples.alert_rules import CONFIG, RULES, shortened
from tests.lab.netlab import NetLab
from tests.lab.waiting import until

CERTIFICATE = block(LOCALHOST, "CERTIFICATE")
LISTEN = "127.0.0.1:9090"
SUBJECTS = ("service", "node", "instance", "job")


def door_of(number):
    return f"{NetLab.ipv4(number)}:8501"


class Prometheus:
    """It has the shipped configuration and rules, with all durations divided by `faster`."""

    def __init__(self, lab, number, directory, targets, faster):
        self._lab, self._number, self._directory, self._faster = lab, number, directory, faster
        (directory / "alerts.yml").write_text(shortened(RULES, faster))
        (directory / "discoagent-ca.pem").write_text(CERTIFICATE)
        (directory / "discoagent.token").write_text(READ_TOKEN)
        self._configure(targets)
        flags = [f"--config.file={directory}/prometheus.yml", f"--storage.tsdb.path={directory}/db"]
        argv = ["prometheus", *flags, f"--web.listen-address={LISTEN}", "--log.level=warn"]
        self._process = lab.popen(number, argv)
        self._wait_for(targets)

    def scrape(self, targets):
        """Change the hosts that it scrapes, and reload."""
        self._configure(targets)
        self._process.send_signal(signal.SIGHUP)
        self._wait_for(targets)

    def _configure(self, targets):
        doors = [door_of(it) for it in targets]
        lists = iter([doors[:2], doors])  # the cluster's job, and that of all agents
        text = shortened(CONFIG, self._faster)
        text = re.sub(r"targets: .*", lambda _: f"targets: {next(lists)}", text)
        text = re.sub("/etc/prometheus|/usr/share/discoagent", str(self._directory), text)
        text = text.replace("ca_file:", "server_name: localhost, ca_file:")
        (self._directory / "prometheus.yml").write_text(text)

    def _wait_for(self, targets):
        def are_up():
            found = (self._ask("targets") or {}).get("activeTargets", ())
            return [it["health"] for it in found] == ["up"] * (2 + len(targets))

        until(are_up, "Prometheus to scrape its targets")

    def _ask(self, path, *words):
        argv = ["curl", "-sf", *words, f"http://{LISTEN}/api/v1/{path}"]
        done = subprocess.run(
            self._lab.command(self._number, argv), capture_output=True, check=False
        )
        return None if done.returncode else json.loads(done.stdout)["data"]

    def alerts(self, query):
        """Return the name and the subject of each alert in the result of a query."""
        found = self._ask("query", "--data-urlencode", f"query={query}")["result"]
        return {
            (labels["alertname"], next(filter(None, map(labels.get, SUBJECTS))))
            for labels in (it["metric"] for it in found)
        }

    def ever(self, state):
        """Return the alerts that have been `pending` or `firing` since the start."""
        return self.alerts(f'count_over_time(ALERTS{{alertstate="{state}"}}[1d])')


class Caller:
    """Runs `caller.py`, whose threads wait `pause` seconds between their calls."""

    def __init__(self, lab, number, directory, targets, pause):
        self._lab, self._number, self._pause, self._process = lab, number, str(pause), None
        self._log, self._ca = directory / "calls", directory / "ca.pem"
        self._ca.write_text(CERTIFICATE)
        self.ask(targets)

    def ask(self, targets):
        """Use the doors of these hosts from now on."""
        if self._process is not None:
            self._process.kill()
        program = Path(__file__).with_name("caller.py")
        argv = [sys.executable, program, self._pause, READ_TOKEN, self._ca, *map(door_of, targets)]
        with self._log.open("a") as log:
            self._process = self._lab.popen(self._number, argv, stdout=log)

    def lost(self):
        """Return the calls that were lost since the start."""
        return [it for it in self._log.read_text().splitlines() if it.startswith("lost")]

    def wait_for_answers(self, nodes):
        """Wait until each of these nodes has served a further call."""
        earlier = len(self._log.read_text().splitlines())

        def serving():
            return {it.rpartition(" ")[2] for it in self._log.read_text().splitlines()[earlier:]}

        until(lambda: serving() >= set(nodes), f"calls to {nodes}")

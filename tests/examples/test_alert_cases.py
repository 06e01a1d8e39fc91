"""Which hosts the alerts name in splits, outages and overloads, on generated series.

`tests/lab/test_alerts.py` shows that real agents have such views.
"""

from collections import defaultdict
from typing import NamedTuple

import pytest

from tests.examples.alert_rules import STEP, evaluate, expectation, series

pytestmark = pytest.mark.doors

FAULT, FIRING, END = 180, 720, 1020  # seconds; an alert must last from FIRING to END
LABELS = {"node": "n", "zone": "z"}  # of all targets


class View(NamedTuple):
    """What an agent reports. Each letter is a host."""

    alive: str
    down: str = ""
    alone: bool = False
    overloaded: bool = False
    backlog: int = 0


def side(hosts, down=""):
    """Return the views of hosts that see each other."""
    return dict.fromkeys(hosts, View(hosts, down))


def split(one, other):
    return side(one, down=other) | side(other, down=one)


class Scrapes:
    """The series of several clusters, each of which has jobs of its own."""

    def __init__(self, *, honored=True):
        self._honored = honored
        self._samples = defaultdict(dict)

    def add(self, name, hosts, fault, agents_job=None):
        """Add a cluster whose `hosts` are healthy until `FAULT`. Its cluster job scrapes a and b.

        `fault` has the view of each host that answers, or returns them for a second of the fault.
        With an empty `agents_job`, the agents are not scraped.
        """
        job = name if agents_job is None else agents_job
        for second in range(0, END + 1, STEP):
            views = side(hosts)
            if second >= FAULT:
                views = fault(second - FAULT) if callable(fault) else fault
            for host, view in views.items():
                target = {**LABELS, "instance": f"{name}/{host}"}
                if host in "ab":
                    self._cluster(second, target | {"job": f"discoagent-cluster-{name}"}, view)
                if job:
                    target |= {"job": f"discoagent-agents-{job}", "rack": host}
                    self._agent(second, target, view)

    def _cluster(self, second, target, view):
        self._sample(second, "up", target, 1)
        for node in view.alive + view.down:
            self._sample(
                second, "discoagent_node_up", target | self._node(node), node in view.alive
            )

    def _agent(self, second, target, view):
        for metric, labels, value in (
            ("up", {}, 1),
            ("discoagent_alone", {}, view.alone),
            ("discoagent_members", {"state": "alive"}, len(view.alive)),
            ("discoagent_members", {"state": "down"}, len(view.down)),
            ("discoagent_overloaded", {}, view.overloaded),
            ("discoagent_mesh_total", {"what": "router.backlog"}, view.backlog),
        ):
            self._sample(second, metric, target | labels, value)

    def _sample(self, second, metric, labels, value):
        self._samples[metric, tuple(labels.items())][second] = value

    def _node(self, node):
        return {"node" if self._honored else "exported_node": node}

    def _alert_labels(self, alert, name, host):
        if alert == "NodeDown":
            return LABELS | {"job": f"discoagent-cluster-{name}"} | self._node(host)
        job = f"discoagent-agents-{name}"
        return LABELS | {"job": job, "instance": f"{name}/{host}", "rack": host}

    def check(self, directory, alert, named):
        """Require a lasting alert for the `named` hosts of each cluster, and never for another."""
        alerts = f'ALERTS{{alertname="Discoagent{alert}", alertstate="firing"}}'
        ever = f"count_over_time({alerts}[{END}s])"
        lasting = f"count_over_time({alerts}[{END - FIRING}s]) == {(END - FIRING) // STEP}"
        expected = [self._alert_labels(alert, name, it) for name in named for it in named[name]]
        expectations = [
            expectation(
                f"group without (alertname, alertstate, severity) ({it})", END + 1, expected
            )
            for it in (ever, lasting)
        ]
        inputs = [
            series(metric, dict(labels), map(samples.get, range(0, END + 1, STEP)))
            for (metric, labels), samples in self._samples.items()
        ]
        evaluate(directory, inputs, expectations)


def check_cases(directory, alert, cases, *, honored=True, agents_job=None):
    """Each case has the hosts of a cluster, its fault, and the hosts that the alert must name."""
    scrapes = Scrapes(honored=honored)
    for name, (hosts, fault, _) in cases.items():
        scrapes.add(name, hosts, fault, agents_job)
    scrapes.check(directory, alert, {name: named for name, (_, _, named) in cases.items()})


def short_split(second):
    return split("ac", "bde") if second < 60 else side("abcde")


def rolling_reboots(hosts):
    def views(second):
        turn, elapsed = divmod(second, 90)
        off = hosts[turn % len(hosts)]
        return side(hosts.replace(off, ""), down=off) if elapsed < 75 else side(hosts)

    return views


def growth(second):
    """A host joins between any two scrapes. a is scraped last, so it is always one ahead."""
    hosts = "abc" + "x" * (second // STEP)
    return {"a": View(hosts + "x"), "b": View(hosts), "c": View(hosts)}


def halves_with_failing_scrapes(second):
    views = side("ab") | side("cd")
    if second % 120 == 60:
        del views["d"]
    return views


def test_agent_alone_names_the_hosts_outside_their_cluster(tmp_path):
    wrong_key = {it: View(it, alone=True) for it in "cdef"}
    cases = {
        "cut-off": ("abc", split("ab", "c"), "c"),
        "forgotten": ("abc", side("ab") | side("c"), "c"),
        "peers-restarted": ("abc", side("ab") | side("c", down="ab"), "c"),
        "seed-rebuilt": ("abc", side("a") | side("bc"), "a"),
        "smaller-side": ("abcde", side("abc") | side("de"), "de"),
        "halves": ("abcd", halves_with_failing_scrapes, "abcd"),
        "ports-blocked": ("abc", side("ab") | {"c": View("abc")}, "c"),
        "one-of-two-blocked": ("ab", side("a") | {"b": View("ab")}, "a"),
        "new-hosts-with-a-wrong-key": ("ab", side("ab") | wrong_key, "cdef"),
        "most-dead": ("abcde", side("ab", down="cde"), ""),
        "most-retired": ("abcde", side("a"), ""),
        "partial-inventory": ("ab", dict.fromkeys("ab", View("abcdefg")), ""),
        "short-split": ("abcde", short_split, ""),
        "reboots": ("abcde", rolling_reboots("abcde"), ""),
        "reboots-of-two": ("ab", rolling_reboots("ab"), ""),
        "growth": ("abc", growth, ""),
    }
    check_cases(tmp_path, "AgentAlone", cases)


def test_in_a_shared_job_only_an_agent_that_reports_it_is_alone(tmp_path):
    cases = {
        "east": ("abc", side("abc") | {"d": View("d", alone=True)}, "d"),
        "west": ("ab", side("ab"), ""),
        "north": ("ab", side("ab"), ""),
    }
    check_cases(tmp_path, "AgentAlone", cases, agents_job="east")


@pytest.mark.release_only
@pytest.mark.parametrize("honored", [True, False], ids=["labels", "labels-not-honored"])
def test_node_down_names_the_smaller_side_even_without_the_job_of_agents(tmp_path, honored):
    survivor = {"a": View("ab", down="cde")}
    cases = {
        "cut-off": ("abcde", split("a", "bcde"), "a"),
        "smaller-side": ("abcde", split("ac", "bde"), "ac"),
        "halves": ("abcd", split("ac", "bd"), "abcd"),
        "only-the-smaller-side-scraped": ("abcde", split("ab", "cde"), "cde"),
        "most-dead": ("abcde", side("ab", down="cde"), "cde"),
        "most-dead-and-b-restarted": ("abcde", survivor | {"b": View("ab")}, "cde"),
        "outgoing-blocked": ("abcde", side("abcde") | side("a", down="bcde"), "bcde"),
        "views-differ": ("abcde", {"a": View("abc", "de"), "b": View("abcd", "e")}, "de"),
        "short-split": ("abcde", short_split, ""),
        "reboots": ("abcde", rolling_reboots("abcde"), ""),
    }
    check_cases(tmp_path, "NodeDown", cases, honored=honored, agents_job="")


def test_an_overload_alerts_despite_short_breaks_and_a_burst_does_not(tmp_path):
    def overload(seconds, of):
        return lambda second: {"a": View("a", overloaded=second % of < seconds)}

    cases = {
        "steady": ("a", overload(END, of=END), "a"),
        "short-breaks": ("a", overload(90, of=120), "a"),
        "shedding": ("a", lambda second: {"a": View("a", backlog=second)}, "a"),
        "burst": ("a", overload(285, of=END), ""),
        "every-second-scrape": ("a", overload(STEP, of=2 * STEP), ""),
    }
    check_cases(tmp_path, "AgentOverloaded", cases)

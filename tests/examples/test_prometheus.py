"""The files of `examples/prometheus`. `tests/doors/http/test_alerts.py` runs them."""

import re
from functools import partial

import pytest

from tests.examples.alert_rules import (
    ALERTS,
    CONFIG,
    FOLDER,
    RULES,
    STEP,
    evaluate,
    expectation,
    promtool,
    selector,
    series,
)
from tests.manual.documents import MANUAL
from tests.manual.test_links import anchors
from tests.soak import in_soak

RUNBOOK = r"runbook_url: file:///usr/share/doc/discoagent/manual/([\w-]+[.]md)#(\S+)"


@pytest.mark.doors
def test_promtool_accepts_the_tests_of_the_rules():
    promtool(FOLDER / "alerts_test.yml")


def test_each_rule_has_a_test_in_which_it_fires():
    tests = (FOLDER / "alerts_test.yml").read_text()

    assert set(re.findall(r"alertname: (\w+)\s+eval_time: \w+\s+exp_alerts:", tests)) == {*ALERTS}


def test_each_rule_has_a_runbook():
    runbooks = re.findall(RUNBOOK, RULES)

    assert len(runbooks) == len(ALERTS) > 0
    assert [it for it in runbooks if it[1] not in anchors(MANUAL / it[0])] == []


def test_the_guide_has_the_configuration_and_each_rule():
    guide = (MANUAL / "monitoring.md").read_text()
    row = r"(?m)^\| \[`(\w+)`\]\((\S+)#(\S+)\) \| .* \| (\d+) min \| (\w+) \|$"
    rule = rf"(?s)- alert: (\w+).*?for: (\d+)m\n.*?severity: (\w+).*?{RUNBOOK}"

    assert f"```yaml\n{CONFIG}```" in guide
    assert re.findall(row, guide) == [
        (name, page, heading, minutes, severity)
        for name, minutes, severity, page, heading in re.findall(rule, RULES)
    ]


def test_no_job_depends_on_the_interval_of_an_existing_server():
    jobs = CONFIG.split("- job_name: ")[1:]
    assert [re.findall(r"scrape_interval: (\w+)", it) for it in jobs] == [["15s"], ["15s"]]


class Timeline:
    """Generated scrapes for promtool. A fault begins at `FAULT`, in seconds."""

    FAULT = 300

    def __init__(self, labels, honored, minutes):
        """`labels` are those of all targets, and `honored` is the setting `honor_labels`."""
        self._labels, self._honored, self._series = labels, honored, []
        self._end = 60 * minutes

    def add(self, metric, job, instance, value, **own):
        """Add a series. `value` returns the sample of a second, or None if the answer lacks it."""
        if not self._honored:
            own = {f"exported_{k}" if k in self._labels else k: v for k, v in own.items()}
        labels = {"job": f"discoagent-{job}", "instance": instance, **self._labels, **own}
        samples = [value(it) for it in range(0, self._end + 1, STEP)]
        self._series.append(series(metric, labels, samples))

    def check(self, directory, label, lasting, quiet):
        """Require that these values of a label have one alert that lasts, or none at any time."""
        if not self._honored and label in self._labels:
            label = f"exported_{label}"
        firing = 'count_over_time(ALERTS{{alertstate="firing", {}=~"{}"}}[{}s])'.format
        seconds = self._end - self.FAULT - 600  # it may take ten minutes to fire
        always = f"{firing(label, '.+', seconds)} == {seconds // STEP}"
        queries = [
            (f"group by ({label}) ({always})", lasting),
            (firing(label, "|".join(quiet), self._end), []),
        ]
        expectations = [
            expectation(query, self._end + 1, [{label: it} for it in names])
            for query, names in queries
        ]
        evaluate(directory, self._series, expectations)


def story(healthy, *phases, shift=0, then=None):
    """Return a series that has `phases` of (seconds, value) from the fault on.

    They repeat, unless `then` has a last value in a list. `shift` is how late the scrapes are.
    """

    def value(second):
        second += shift - Timeline.FAULT
        if second < 0:
            return healthy
        if then is None:
            second %= sum(seconds for seconds, _ in phases)
        for seconds, it in phases:
            if (second := second - seconds) < 0:
                return it
        return then[0]

    return value


LABELS = {"service": "discovery", "node": "n", "datacenter": "here", "zone": "z"}
TARGETS = pytest.mark.parametrize(
    ("labels", "honored", "minutes"),
    [(LABELS, True, 30), in_soak(LABELS, False, 90), in_soak({}, False, 90)],
    ids=["labels", "labels-not-honored", "bare"],
)


@pytest.mark.doors
@TARGETS
@pytest.mark.parametrize(
    "shift", [0, *(pytest.param(it, marks=pytest.mark.soak) for it in (3, 5, 11))]
)
def test_a_crash_loop_raises_a_lasting_alert_and_a_restart_none(
    tmp_path, labels, honored, minutes, shift
):
    loops = {"critical": [(60, 0)]}
    for runs, waits in ((8, 5), (20, 20), (8, 100), (20, 290), (200, 100)):
        loops[f"fails-{runs}-{waits}"] = [(runs, 0), (waits, None)]
    for runs, waits in ((1, 5), (1, 30), (1, 121), (20, 20), (40, 200)):
        loops[f"unchecked-{runs}-{waits}"] = [(runs, 1), (waits, None)]
        loops[f"expected-{runs}-{waits}"] = [(runs, 1), (waits, 0)]
        loops[f"passes-{runs}-{waits}"] = [(10, 0), (runs, 1), (waits, None)]
    stories = {name: partial(story, 1, *it) for name, it in loops.items()}
    stories["never-usable"] = partial(story, None, (20, 0), (20, None))
    planned = {
        "restart": partial(story, 1, (10, None), (20, 0), then=[1]),
        "reboot": partial(story, 1, (10, 0), (60, None), (20, 0), then=[1]),
        "new": partial(story, None, (30, 0), then=[1]),
        "restarts-often": partial(story, 1, (30, None), (270, 1)),
    }
    timeline, metric = Timeline(labels, honored, minutes), "discoagent_service_usable_instances"
    for host, late in (("a", 0), ("b", 7)):
        up = story(1, (600 + 10 * late, 1), (70, 0), then=[1])  # one reboots after the other
        timeline.add("up", "cluster", host, up)
        for name, made in (stories | planned).items():
            usable = seen(made(shift=shift + late), up)
            timeline.add(metric, "cluster", host, usable, service=name)
    timeline.add("up", "cluster-west", "a", lambda _: 1)
    timeline.add(metric, "cluster-west", "a", lambda _: 1, service="critical")

    timeline.check(tmp_path, "service", stories, planned)


def seen(value, up):
    """Return a series without the samples of failed scrapes."""
    return lambda second: value(second) if up(second) else None


@pytest.mark.doors
@TARGETS
def test_a_lost_agent_raises_a_lasting_alert_and_a_reboot_none(tmp_path, labels, honored, minutes):
    """A story has the uptime of the agent, `off` without a door, or `away` with only the door."""

    def runs(seconds):
        return [(1, it) for it in range(seconds)]

    lost = {
        "off": story(9999, (1, "off")),
        "cannot-start": story(9999, (60, "off"), then=["away"]),
        "both-in-turn": story(9999, (100, "off"), (100, "away")),
        "crashes": story(9999, (1, "away"), *runs(22)),
        "backs-off": story(9999, (200, "away"), *runs(40)),
        "reboots-for-ever": story(9999, (60, "off"), *runs(40)),
    }
    reboot = story(9999, (75, "off"), (15, "away"), *runs(60), then=[9999])
    timeline = Timeline(labels, honored, minutes)
    for host, state in {**lost, "reboot": reboot}.items():
        add = partial(timeline.add, job="agents-east", instance=host)
        up, following = (
            lambda second, state=state, bad=bad: state(second) not in bad
            for bad in ({"off"}, {"off", "away"})
        )
        add("up", value=up)
        add("discoagent_door_following", value=seen(following, up), door="http")
        add("discoagent_uptime_seconds", value=seen(state, following))

    timeline.check(tmp_path, "instance", lost, ["reboot"])


@pytest.mark.doors
@TARGETS
def test_a_datacenter_stays_unreachable_without_a_gateway_unless_retired(
    tmp_path, labels, honored, minutes
):
    """Each cluster has one scraped host. A story has what that host says of the other site."""
    lost = {
        "cut": story("reachable", (60, "stale"), then=["cut"]),
        "left": story("reachable", (1, "nothing")),
        "restarted": story("reachable", (900, "no-gateway"), (60, "off"), then=["nothing"]),
        "forgotten": story("reachable", (900, "no-gateway"), then=["only-own"]),
    }
    planned = {
        "reboot": story("reachable", (60, "off"), (30, "nothing"), then=["reachable"]),
        "unobserved": story("reachable", (1, "off")),
        "disconnected": story("reachable", (1, "not-read")),
        "retired": story("reachable", (30, "not-read"), then=["nothing"]),
    }
    own = {"reachable": 1, "stale": 1, "cut": 1, "not-read": 1, "no-gateway": 0, "only-own": 0}
    unreachable = {"reachable": 0, "stale": 0, "cut": 1, "no-gateway": 1}
    timeline = Timeline(labels, honored, minutes)
    for name, says in (lost | planned).items():
        timeline.add("up", f"cluster-{name}", "a", lambda second, says=says: says(second) != "off")
        for metric, values, more in (
            ("gateways", own, {"datacenter": "own"}),
            ("state", dict.fromkeys(own, 1), {"datacenter": "own", "state": "local"}),
            ("state", dict.fromkeys(own, 0), {"datacenter": "own", "state": "unreachable"}),
            ("state", dict.fromkeys(unreachable, 0), {"datacenter": name, "state": "local"}),
            ("state", unreachable, {"datacenter": name, "state": "unreachable"}),
        ):
            value = partial(lambda values, says, second: values.get(says(second)), values, says)
            timeline.add(f"discoagent_datacenter_{metric}", f"cluster-{name}", "a", value, **more)
    if honored:
        lost["here"] = None  # the label of the targets, in the alert for the unobserved cluster

    timeline.check(tmp_path, "datacenter", lost, [*planned, "own"])


@pytest.mark.doors
def test_a_missed_service_is_reported_unless_no_scrape_of_its_cluster_succeeds(tmp_path):
    """Each scrape comes 5 s after an evaluation. Faults begin after 5 minutes."""
    inputs, end = [], 1_800

    def add(metric, job, value, **labels):
        words = (f"_ {value(second)} _" for second in range(5, end, STEP))
        name = metric + selector({"job": f"discoagent-{job}", **labels})
        inputs.append({"series": name, "values": " ".join(words)})

    def until_fault(afterwards):
        return lambda second: 1 if second < 300 else afterwards

    usable, misses = "discoagent_service_usable_instances", "discoagent_lookups_total"
    add("up", "cluster-blind", until_fault(0), instance="a")
    add(usable, "cluster-blind", until_fault("stale"), instance="a", service="healthy")
    add("discoagent_followers", "agents-blind", lambda _: 1, service="healthy")

    add("up", "cluster", lambda _: 1, instance="a")
    add("up", "cluster", until_fault(0), instance="b", rack="its own label")
    add(usable, "cluster", until_fault(0), instance="a", service="followed")
    add("discoagent_followers", "agents", lambda _: 1, service="followed")
    add(misses, "agents", lambda second: second // 300, service="by-cron", found="false")
    add(misses, "agents", lambda second: int(second > 300), service="once", found="false")

    firing = 'count_over_time(ALERTS{{alertstate="firing", alertname=~".*Missed"}}[{}s])'.format
    lasting = [{"service": "followed"}, {"service": "by-cron"}]
    queries = firing(end), f"{firing(600)} == {600 // STEP}"
    expected = [expectation(f"group by (service) ({it})", end + 1, lasting) for it in queries]
    evaluate(tmp_path, inputs, expected, sample_seconds=5)


@pytest.mark.doors
def test_the_query_for_a_retirement_names_the_recent_users_and_the_overflow(tmp_path):
    """A single lookup counts too, although its counter never rises. Days are minutes here."""
    (query,) = re.findall(r"(?s)```promql\n(.*?)```", (MANUAL / "runbooks.md").read_text())
    query = query.replace("30d", "30m").replace("86400", "60")
    last, hour = "discoagent_last_lookup_timestamp_seconds", 3600 // STEP + 1
    users = [{"service": "legacy", "caller": it} for it in ("once", "watching")]
    users.append({"service": "(others)"})
    inputs = [
        series(last, users[0], [None] * 160 + [2_400] * 10),
        series("discoagent_followers", users[1], [1] * hour),
        series(last, users[2], [None] * 200 + [3_000] * 40),
        series(last, {"service": "legacy", "caller": "changed"}, [60] * hour),
        series(last, {"service": "web", "caller": "busy"}, [it * STEP for it in range(hour)]),
    ]

    evaluate(tmp_path, inputs, [expectation(f"({query}) > bool 0", 3600, users)])

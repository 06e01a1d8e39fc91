"""The files of `examples/prometheus`. `tests/doors/test_alerts.py` runs them in a Prometheus."""

import re
import subprocess

import pytest

from tests.doors.test_clients import program
from tests.house.project import ROOT
from tests.manual.documents import MANUAL
from tests.manual.test_links import anchors
from tests.processes import DEADLINE

FOLDER = ROOT / "examples" / "prometheus"
RULES, CONFIG = ((FOLDER / it).read_text() for it in ("alerts.yml", "prometheus.yml"))
ALERTS = re.findall(r"- alert: (\w+)", RULES)
RUNBOOK = r"runbook_url: file:///usr/share/doc/discoagent/manual/([\w-]+[.]md)#(\S+)"


@pytest.mark.doors
def test_promtool_accepts_the_tests_of_the_rules():
    argv = [program("promtool", "prometheus"), "test", "rules", "alerts_test.yml"]
    ran = subprocess.run(
        argv, cwd=FOLDER, capture_output=True, text=True, timeout=DEADLINE, check=False
    )

    assert ran.returncode == 0, ran.stdout + ran.stderr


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

"""What `doctor` says about traffic rules."""

import asyncio

import pytest

from discoagent.agent.traffic import findings as traffic_findings
from discoagent.agent.traffic import selection

pytestmark = pytest.mark.thorough

WEEK_MS = 7 * 86_400_000


def findings(site, on="ops"):
    found = site[on].ask("examine")["diagnoses"]
    return [it[2] for it in found if it[0] in ("traffic", "turn")]


def test_a_pause_that_leaves_a_service_empty(site):
    site.change("pause", tags=["blue"])
    assert findings(site) == []

    site["h2"].ask("deregister", id="api")
    site.wait(1.0)

    assert findings(site) == ["no usable instance of api; in force: `pause api --tag blue`"]


def test_an_old_rule_that_selects_nothing(site):
    site.change("pause", tags=["red"], in_advance=True)
    site.change("weight", tags=["blue"], weight=2)
    assert findings(site) == []

    site["ops"].set_back_ms = -WEEK_MS - 1_000

    assert findings(site) == ["older than a week, and without an instance: `pause api --tag red`"]


def test_a_rule_for_the_former_name_of_a_renamed_host(site):
    site.change("pause", node="h2")
    site.change("weight", node="h1", weight=2)
    assert findings(site, "h2") == []

    site["h2"].stop()
    site["h2"].node = "h3"
    site["h2"].start()
    site.wait(5.0)

    assert findings(site, "h2") == [
        "this node was h2, so these no longer apply here: `pause api --node h2`"
    ]


def test_other_work_gets_turns_during_the_examination(site, monkeypatch):
    monkeypatch.setattr(traffic_findings, "SLICE_SECONDS", 0.0)
    monkeypatch.setattr(selection, "ENTRIES_PER_STEP", 1)
    for number in range(2, 12):
        site.register("h1", id=str(number), tags=["blue"])
    site.change("pause", force=True)
    context, turns = site["ops"].incarnation.context, 0

    async def examine():
        nonlocal turns
        rules = traffic_findings.examine_rules(context.driver.replica, context.queries.rules, 0)
        task = asyncio.create_task(rules)
        while not task.done():
            turns += 1
            await asyncio.sleep(0)
        return task.result()

    examination = context.loop.create_task(examine())
    site.hosts.wait_until(examination.done)

    assert [it.text for it in examination.result()] == [
        "no usable instance of api; in force: `pause api`"
    ]
    assert turns >= 12

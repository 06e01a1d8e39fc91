"""What `doctor` says about traffic rules."""

import pytest

pytestmark = pytest.mark.thorough

WEEK_MS = 7 * 86_400_000


def findings(site, on="ops"):
    return [it[2] for it in site[on].ask("examine")["diagnoses"] if it[0] == "traffic"]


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

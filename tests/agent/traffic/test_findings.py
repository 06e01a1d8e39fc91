"""What `doctor` says about traffic rules."""

WEEK_MS = 7 * 86_400_000


def findings(site):
    return [it[2] for it in site["ops"].ask("examine")["diagnoses"] if it[0] == "traffic"]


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

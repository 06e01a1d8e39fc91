"""What `why` and `history` tell of the instances of a node that was cut off."""

import pytest

from discoagent.errors import InvalidRequest
from discoagent.model.instance import Event

pytestmark = pytest.mark.thorough


def ends(site, **arguments):
    events = map(Event.from_row, site["ops"].rows("history", **arguments))
    return [(it.before.name, it.cause) for it in events]


def test_a_node_has_its_lost_services_until_it_returns(site):
    site.register("h2", "mail")
    site.wait(1.0)
    site.cut_off("h2")
    site.wait_for_state("h2", "down")
    site.wait(5.0)

    assert site["ops"].ask("why", node="h2")["lost_services"] == ["api", "mail"]
    assert ends(site, ended="instances", service="api") == [("api/1@h2", "node-down")]

    site.heal()
    site.wait_for_state("h2", "alive")
    site.wait(5.0)

    assert site["ops"].ask("why", node="h2")["lost_services"] == []
    assert ends(site, ended="instances") == []


def test_the_last_end_of_a_service_outlasts_a_restart_but_not_its_hour(site):
    for node in ("h2", "h1"):
        site[node].ask("deregister", id=f"api/1@{node}")
        site.wait(2.0)
    site["ops"].stop()
    site["ops"].start()
    site.wait(5.0)

    assert ends(site, ended="services", since_ms=3_600_000) == [("api/1@h1", "deregistered")]
    site["ops"].set_back_ms = -3_600_000
    assert ends(site, ended="services", since_ms=3_600_000) == []
    with pytest.raises(InvalidRequest, match="ended: cannot be combined"):
        ends(site, ended="services", id="api")

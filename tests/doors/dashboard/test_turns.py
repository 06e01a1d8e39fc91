"""What the dashboard says of a turn at maintenance, in its usual course and when it is stuck."""

import copy
from datetime import datetime
from typing import Any

import pytest

from discoagent import Disco
from discoagent.model.instance import rfc3339
from tests.agent.harness import Cluster
from tests.doors.dashboard.replay import saved_data, shown
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

WELL, NOTABLE = 0, 1
HELD = "b is not back from its turn"


@pytest.fixture
def turn(a: Disco, b: Disco) -> None:
    """Let `b` take a turn. Both nodes have `web` and `api`, and `b` also a job without a port."""
    for disco in (a, b):
        for service in ("web", "api"):
            disco.register(service, id="1", port=80, static=True, wait_seen="all")
        disco.register("job", id="1", static=True, wait_seen="all")
    b.wait_turn(reason="kernel", settle="1h")


def later(data: Any, minutes: int) -> Any:
    at = datetime.fromisoformat(data["at"]).timestamp()
    return data | {"at": rfc3339(int((at + 60 * minutes) * 1000))}


def with_holder(data: Any, state: str | None) -> Any:
    """Return the data with `b` in this state, or forgotten, and without its instances."""
    data = copy.deepcopy(data)
    own, holder = data["members"]
    data["members"] = [own, holder | {"state": state, "instances": 0}] if state else [own]
    data["instances"] = [it for it in data["instances"] if it["node"] == "a"]
    return data


def said(data: Any) -> tuple[str, int, int, str]:
    """Return the headline with its level and alarms, and what the turn's row says of its holder."""
    page = shown(data)
    (rule,) = page["rules"]
    standing = rule["facts"].partition(" · b ")[2]
    assert f"It {standing}." in page["deck"]
    return page["text"], page["level"], page["alarms"], standing


def test_a_holder_that_is_out_or_away(cluster: Cluster, turn: None) -> None:
    data = saved_data(cluster["a"].socket)
    out, left = (f"{it}, and other hosts wait for it" for it in ("is in maintenance", "has left"))
    down, gone = (f"is {it}, and other hosts must wait" for it in ("down", "no longer a member"))

    assert said(data) == ("All is well", WELL, 0, out)
    assert said(later(with_holder(data, "left"), 59)) == ("All is well", WELL, 0, left)
    assert said(with_holder(data, "down")) == (HELD, NOTABLE, 0, down)
    assert said(with_holder(data, None)) == (HELD, NOTABLE, 1, gone)
    assert said(later(data, 61)) == (HELD, NOTABLE, 1, out)
    assert said(later(with_holder(data, "left"), 61)) == (HELD, NOTABLE, 1, left)
    assert shown(with_holder(data, None) | {"traffic": None})["text"] == HELD


def test_a_holder_that_returns(cluster: Cluster, a: Disco, b: Disco, turn: None) -> None:
    def saved(*services: str) -> Any:
        wait_until(lambda: sorted(it.service for it in a.list(node="b")) == [*services])
        wait_until(lambda: not any(it.maint for it in a.members()))
        return saved_data(cluster["a"].socket)

    for name in ("web/1", "job/1"):
        b.deregister(name)
    b.maint(on=False)
    data = saved("api")
    missing = "is alive, but its services are not back (web): run “discoctl doctor” there"
    assert said(data) == ("All services are up", WELL, 0, missing)
    assert said(later(data, 3)) == (HELD, NOTABLE, 1, missing)

    b.register("web", id="another", port=80, static=True)
    data = saved("api", "web")
    settling = "is alive, and other hosts wait until its services have settled"
    assert said(later(data, 10)) == ("All services are up", WELL, 0, settling)
    assert said(later(data, 61)) == (HELD, NOTABLE, 1, missing.replace(" (web)", ""))

    a.end_turn("b")
    page = shown(saved_data(cluster["a"].socket))
    assert (page["text"], "turn" in page["deck"]) == ("All is well", False)

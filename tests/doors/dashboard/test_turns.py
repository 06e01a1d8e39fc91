"""What the dashboard says of a turn at maintenance, in its usual course and when it is stuck."""

import copy
from datetime import datetime
from typing import Any

import pytest

from discoagent import Check, Disco
from discoagent.model.instance import rfc3339
from tests.agent.harness import STEADY, Cluster
from tests.cli.ctl import ctl
from tests.doors.dashboard.changes import away
from tests.doors.dashboard.replay import moment, replay, saved_data, shown
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

WELL, NOTABLE = 0, 1
HELD = "b is not back from its turn"


@pytest.fixture
def turn(a: Disco, b: Disco) -> None:
    take_turn(a, b)


def take_turn(a: Disco, b: Disco) -> None:
    """Let `b` take a turn. Both nodes have `web` and `api`, and `b` also a job without a port."""
    for disco in (a, b):
        for service in ("web", "api"):
            disco.register(service, id="1", port=80, static=True, wait_seen="all")
        disco.register("job", id="1", static=True, wait_seen="all")
    b.wait_turn(reason="kernel", settle="1h")
    wait_until(lambda: not a.list(node="b"))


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
    (rule,) = (it for it in page["rules"] if it["action"] == "turn")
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


def aged(data: Any, before: int, minutes: int = 5) -> Any:
    """Return the data in which all that happened before a moment is so much older."""
    data = copy.deepcopy(data)
    changes = [it for why in data["why"].values() for it in why["changes"]]
    for it in (*data["history"], *data["traffic"]["rules"], *changes):
        for key in it.keys() & {"at", "seen_at"}:
            if (at := round(datetime.fromisoformat(it[key]).timestamp() * 1000)) < before:
                it[key] = rfc3339(at - 60_000 * minutes)
    return data


def not_back(holder: str, names: str) -> tuple[str, int, int, str]:
    text = f"{holder} its services are not back ({names}): run “discoctl doctor” there"
    return HELD, NOTABLE, 1, text


def state_of_b(a: Disco) -> str | None:
    return next((it.state for it in a.members() if it.node == "b"), None)


def end_maintenance(a: Disco, b: Disco) -> None:
    b.maint(on=False)
    wait_until(lambda: not any(it.maint for it in a.members()))


@pytest.mark.parametrize(
    ("count", "names"), [(3, "s0, s1, s2"), (8, "s0, s1, s2, s3, s4, s5 and 2 more")]
)
def test_the_missing_services_are_named(cluster, a, b, count, names):
    for number in range(count):
        for disco in (a, b):
            disco.register(f"s{number}", id="1", port=80, static=True, wait_seen="all")
    b.wait_turn(settle="1h")
    wait_until(lambda: not a.list(node="b"))
    for number in range(count):
        b.deregister(f"s{number}/1")
    end_maintenance(a, b)

    assert said(later(saved_data(cluster["a"].socket), 3)) == not_back("is alive, but", names)


def test_a_holder_that_is_down_lacks_only_what_it_lacked_before():
    with (
        Cluster("a", "b", settings=STEADY | {"timing.restart_grace": "0"}) as cluster,
        Disco(cluster["a"].socket, timeout=DEADLINE) as a,
        Disco(cluster["b"].socket, timeout=DEADLINE) as b,
    ):
        take_turn(a, b)
        b.deregister("web/1")
        end_maintenance(a, b)
        returned = moment()
        cluster["b"].stop()
        wait_until(lambda: state_of_b(a) == "down")

        data = aged(saved_data(cluster["a"].socket), returned)
        assert said(data) == not_back("is down, and", "web")


@pytest.mark.parametrize(
    "restarts_own", [pytest.param(False, marks=pytest.mark.release_only), True]
)
def test_the_alarm_outlasts_the_agents_of_the_holder_and_of_the_page(
    cluster, a, b, turn, restarts_own
):
    def now_said() -> tuple[str, int, int, str]:
        return said(aged(saved_data(cluster["a"].socket), returned))

    b.deregister("web/1")
    end_maintenance(a, b)
    returned = moment()
    if restarts_own:
        with away(cluster, "a"):
            pass
    assert now_said() == not_back("is alive, but", "web")

    cluster["b"].stop()
    wait_until(lambda: state_of_b(a) == "restarting")
    assert now_said() == not_back("has stopped its agent, and", "web")

    cluster.start("b")
    wait_until(lambda: state_of_b(a) == "alive")
    assert now_said() == not_back("is alive, but", "web")

    b.leave()
    wait_until(lambda: state_of_b(a) == "left")
    assert now_said() == not_back("has left, and", "web")


def test_a_holder_that_reboots_in_its_maintenance_raises_no_alarm(cluster, a, b, turn):
    b.deregister("web/1")
    b.leave()
    wait_until(lambda: state_of_b(a) == "left")

    _, _, alarms, text = said(later(saved_data(cluster["a"].socket), 10))
    assert (alarms, text) == (0, "has left, and other hosts wait for it")


@pytest.mark.parametrize("node", ["b", None])
def test_only_a_pause_that_names_the_node_holds_its_turn(cluster, a, b, turn, node):
    is_held = node is not None
    a.pause_traffic("web", node=node, force=True)
    end_maintenance(a, b)

    standing = said(later(saved_data(cluster["a"].socket), 3))
    assert (standing == not_back("is alive, but", "web")) == is_held
    assert ("have settled" in standing[3]) != is_held


def test_a_static_worker_with_a_check_is_awaited(cluster, a, b):
    for disco in (a, b):
        disco.register("worker", id="1", static=True, check=Check.exec(["true"]))
    wait_until(lambda: len(a.list("worker")) == len(b.list("worker")) == 2)
    b.wait_turn(settle="1h")
    wait_until(lambda: not a.list(node="b"))
    b.deregister("worker/1")
    end_maintenance(a, b)

    assert said(later(saved_data(cluster["a"].socket), 3)) == not_back("is alive, but", "worker")


def test_a_turn_that_has_ended_is_not_on_record_and_its_lines_differ(cluster, a, b):
    for disco in (a, b):
        disco.register("web", port=80, ttl="1h", wait_seen="all")
    before = moment()
    options = "--socket", cluster["b"].socket, "--settle", "100ms"
    during = int(ctl("turn", *options, "--", "date", "+%s%3N").out)
    wait_until(lambda: not a.status()["turns"])
    data = saved_data(cluster["a"].socket)
    took_effect = next(it["seen_at"] for it in data["history"] if it["cause"] == "maint")
    during = max(during, round(datetime.fromisoformat(took_effect).timestamp() * 1000))

    earlier, past, present = replay(data, [before, during, None])
    assert [it["caveat"] for it in (earlier, past, present)] == [
        "",
        "Rules that have ended or changed since are not on record.",
        "",
    ]
    phrases = [text for it in present["groups"] for text in it["phrases"]]
    assert sum(it.startswith("maintenance: ") for it in phrases) == 1
    assert any(it.startswith("still in maintenance until ") for it in phrases)

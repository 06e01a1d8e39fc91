"""What the dashboard's pure scripts say of single situations."""

import copy
import re
from typing import Any

import pytest

from discoagent import Check, Disco
from discoagent.cli.commands import export
from discoagent.errors import TimeoutExpired
from discoagent.model.instance import rfc3339
from tests.agent.harness import Cluster
from tests.doors.dashboard.changes import away, killed_afterwards
from tests.doors.dashboard.replay import data_in, moment, replay, saved_data, shown
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

NEUTRAL, WELL, NOTABLE, IMPAIRED, DOWN = range(-1, 4)
CALM = ("All is well", WELL)


def saved(cluster: Cluster) -> Any:
    return saved_data(cluster["a"].socket)


def verdict(page: Any) -> tuple[str, int]:
    return page["text"], page["level"]


def lines(page: Any) -> list[tuple[str, str, str]]:
    """Return the lines of the feed, oldest first."""
    return [(it["subject"], it["text"], it["tone"]) for it in reversed(page["lines"])]


def shares(page: Any, service: str) -> list[tuple[str, int, float]]:
    return [(it["state"], it["weight"], it["share"]) for it in page["services"][service]["shares"]]


def test_a_service_is_up_only_with_a_usable_instance(cluster: Cluster, a: Disco) -> None:
    a.register("solo", id="1", port=80, static=True)
    moments = []
    for change in (lambda: a.drain("solo/1"), lambda: a.maint("solo/1"), a.maint):
        change()
        moments.append(moment())
        a.maint(on=False)
    a.maint(reason="new disk")
    *past, present = replay(saved(cluster), [*moments, None])

    assert {verdict(it) for it in (*past, present)} == {("solo has no usable instance", NOTABLE)}
    assert [it["nodes"]["a"]["text"] for it in past] == ["", "", "in maintenance"]
    assert present["nodes"]["a"] == {"level": NEUTRAL, "text": "in maintenance: new disk"}


def test_planned_changes_raise_no_alarm(cluster: Cluster, a: Disco) -> None:
    moments = []
    for change in (
        lambda: a.register("web", id="old", port=80, static=True),
        lambda: a.register("web", id="new", port=81, static=True),
        lambda: a.maint("web/old"),
        lambda: a.maint("web/old", on=False),
        lambda: a.drain("web/old"),
        lambda: a.deregister("web/old"),
    ):
        change()
        moments.append(moment())

    assert {verdict(it) for it in replay(saved(cluster), [*moments, None])} == {CALM}


def test_a_killed_service_is_red_until_it_is_replaced(cluster: Cluster, a: Disco) -> None:
    with killed_afterwards(a, "web", id="old"):
        pass
    killed = moment()
    a.register("web", id="new", port=80, static=True)

    pages = replay(saved(cluster), [killed, None])
    assert [verdict(it) for it in pages] == [("web is down", DOWN), CALM]


def test_shares_follow_the_weights_of_the_best_instances(cluster: Cluster, a: Disco) -> None:
    for name, weight in (("blue", 190), ("green", 10), ("sick", 50), ("resting", 70)):
        a.register("web", id=name, port=80, static=True, check=Check.ttl("1h", initial="passing"))
        a.update(f"web/{name}", weight=weight)
    a.ttl("web/sick", "warn")
    a.drain("web/resting")

    assert set(shares(shown(saved(cluster)), "web")) == {
        ("passing", 190, 0.95),
        ("passing", 10, 0.05),
        ("draining", 70, 0),
        ("warning", 1, 0),
    }


def test_traffic_rules_show_their_author_and_their_shares(cluster: Cluster, a: Disco) -> None:
    for colour in ("blue", "green"):
        a.register("web", id=colour, port=80, static=True, tags=[colour])
    a.weight_traffic("web", 3, tag="blue")
    weighted = moment()
    author = a.pause_traffic("web", tag="green", reason="500s")["rule"]["by"]
    paused = moment()
    a.maint("web/green", reason="new disk")
    both = moment()
    a.maint("web/green", on=False)
    a.resume_traffic("web", tag="green")
    data = saved(cluster)

    *pages, present = replay(data, [weighted, paused, both, None])
    assert {verdict(it) for it in (*pages, present)} == {CALM}
    assert shares(pages[0], "web") == [("passing", 3, 0.75), ("passing", 1, 0.25)]
    assert shares(pages[1], "web") == [("passing", 3, 1), ("maint", 1, 0)]
    assert re.fullmatch(
        f"green on a paused for .*: by {author}: 500s", pages[1]["services"]["web"]["why"]
    )
    assert [it["label"] for it in pages[1]["services"]["web"]["shares"]] == ["passing", "paused"]
    assert pages[2]["services"]["web"]["why"].startswith("green on a in maintenance for ")
    assert pages[2]["services"]["web"]["why"].endswith(f": new disk; paused by {author}: 500s")
    assert [text for _, text, _ in lines(present) if text != "registered"] == [
        "weight 1 → 3 by a traffic rule",
        f"paused by {author}: 500s",
        "maintenance: new disk",
        "maintenance ended, still paused",
        "resumed",
    ]
    assert [list(it["services"]) for it in replay(data, [paused, None], ["paused"])] == [
        ["web"],
        [],
    ]


def test_a_pause_neither_hides_a_check_nor_ends_unexplained(cluster: Cluster, a: Disco) -> None:
    a.register("web", id="1", port=80, static=True, check=Check.ttl("1h", initial="passing"))
    a.pause_traffic("web", force=True, duration="1h")
    a.ttl("web/1", "fail")
    failing = moment()
    a.ttl("web/1", "pass")
    a.resume_traffic("web")
    a.pause_traffic("web", force=True, duration="1s")
    wait_until(lambda: a.list("web"))

    past, present = replay(saved(cluster), [failing, None])
    assert past["services"]["web"]["why"].endswith("; check ttl does not pass")
    assert past["caveat"] == "Rules that have ended or changed since are not on record."
    assert [text for _, text, _ in lines(present) if not text.startswith("paused by")][1:] == [
        "check ttl does not pass, still paused",
        "checks pass, still paused",
        "resumed",
        "pause expired",
    ]


def test_a_page_is_saved_without_unknown_rules(a: Disco, monkeypatch) -> None:
    def fail(_):
        raise TimeoutExpired("no answer")

    def caveat():
        return shown(data_in(export._page(a).decode()))["caveat"]

    assert caveat() == ""
    monkeypatch.setattr(Disco, "traffic", fail)
    assert caveat().startswith("The traffic rules are unknown: ")


def test_a_stopped_service_stays_for_an_hour(cluster: Cluster, a: Disco) -> None:
    for service, name in (("job", "1"), ("web", "1"), ("web", "2")):
        a.register(service, id=name, port=80, static=True)
    a.deregister("job/1")
    a.deregister("web/1")
    data = saved(cluster)

    page = shown(data)
    assert (verdict(page), page["deck"]) == (CALM, "No failure is on record. Stopped: job.")
    assert [it["cells"] for it in page["services"].values()] == [
        {"job/1@a": "stopped"},
        {"web/2@a": "passing"},
    ]
    assert "Lost" not in {it["label"] for it in page["figures"]}
    assert list(shown(data | {"at": rfc3339(moment() + 3_600_000)})["services"]) == ["web"]


def test_the_filter_finds_maintenance_and_reasons(cluster: Cluster, a: Disco) -> None:
    for service in ("cart", "db", "web"):
        a.register(service, id="1", port=80, static=True)
    a.maint("db/1", reason="new disk")
    a.pause_traffic("cart", reason="Ticket 4711", force=True)
    data = saved(cluster)

    def found(word: str) -> tuple[list[str], list[str]]:
        page = shown(data, word)
        return list(page["services"]), [it["command"] for it in page["rules"]]

    assert found("maintenance") == (["cart", "db"], [])
    assert found("disk") == (["db"], [])
    assert found("ticket") == (["cart"], ["discoctl traffic resume cart"])


def test_what_ends_while_the_agent_is_away_stays(cluster: Cluster, b: Disco) -> None:
    """An instance that was learnt together with it is no replacement."""
    for name in ("1", "2"):
        b.register("web", id=name, port=80, static=True, wait_seen="all")
    b.register("solo", id="1", port=80, static=True, wait_seen="all")
    before = moment()
    with away(cluster, "a"):
        b.deregister("solo/1")
        b.deregister("web/1")

    unrecorded, past, present = replay(saved(cluster), [before - 60_000, before, None])
    assert verdict(present) == ("solo has no usable instance", NOTABLE)
    assert "the cause is unknown" in present["deck"]
    assert present["services"]["web"]["cells"] == {"web/1@b": "gone", "web/2@b": "passing"}
    assert {name: it["text"] for name, it in past["nodes"].items()} == dict.fromkeys(
        "ab", "state not on record"
    )
    assert past["text"] == "All services are up"
    assert (unrecorded["text"], unrecorded["figures"]) == ("Not on record", [])


def test_a_deployment_while_the_agent_is_away_is_no_loss(cluster: Cluster, b: Disco) -> None:
    for number in "12":
        b.register("web", id=f"old{number}", port=80, static=True, wait_seen="all")
    with away(cluster, "a"):
        for number in "12":
            b.register("web", id=f"new{number}", port=80, static=True)
            b.deregister(f"web/old{number}")

    assert verdict(shown(saved(cluster))) == CALM


def test_a_line_has_one_outcome_and_counts_instances(cluster: Cluster, a: Disco) -> None:
    for name in "123":
        a.register("web", id=name, port=80, static=True, check=Check.ttl("1h", initial="passing"))
    a.ttl("web/1", "warn")
    a.ttl("web/2", "fail")
    a.ttl("web/3", "warn")
    a.update("web/1", weight=2)
    a.update("web/1", weight=3)
    data = saved(cluster)
    for event in data["history"]:  # however slow this machine is
        event["seen_at"] = data["at"]

    assert lines(shown(data)) == [
        ("3 instances", "registered", ""),
        ("2 instances", "passing → warning: check ttl", ""),
        ("2", "passing → critical: check ttl", "bad"),
        ("1", "updated 2 times", ""),
    ]


def test_the_filter(cluster: Cluster, a: Disco) -> None:
    a.register("admin", port=80, static=True, tags=["web"])
    a.register("web", port=80, static=True)
    with killed_afterwards(a, "mail", tags=["blue"]):
        pass
    data = saved(cluster)

    def found(*words: str) -> tuple[list[str], list[str]]:
        page = shown(data, *words)
        return list(page["services"]), list(page["nodes"])

    assert found("blue") == found("lost") == found("mail", "a") == (["mail"], ["a"])
    assert found("passing") == found("web") == (["admin", "web"], ["a"])
    assert found("pa") == ([], [])
    assert shown(data, "web")["opens"] == ["service", "web"]


class LostNode:
    """Saved data in which `b` went down a minute ago. It has the only instance of `web`."""

    def __init__(self, data: Any) -> None:
        self.data = copy.deepcopy(data)
        self.now = moment()
        self.instance = self.data["instances"][0] | {"node": "b"}
        self.member = self.data["members"][0] | {"node": "b"}
        self.changes: list[Any] = []
        self.data["members"].append(self.member)
        self.data["status"]["uptime_ms"] = 3_600_000
        self.data |= {"history": [], "instances": [], "why": {"b": {"changes": self.changes}}}
        self.turn(60, "down")

    def ago(self, seconds: int) -> int:
        return self.now - 1000 * seconds

    def turn(self, seconds: int, state: str) -> None:
        at = rfc3339(self.ago(seconds))
        self.changes.append({"at": at, "before": self.member["state"], "after": state})
        self.member["state"] = state

    def remove(self, seconds: int, cause: str, **fields: str) -> None:
        at, before = rfc3339(self.ago(seconds)), self.instance | fields
        removal = {"kind": "removed", "cause": cause, "before": before, "instance": None}
        self.data["history"].append(removal | {"at": at, "seen_at": at})


@pytest.fixture
def lost(cluster: Cluster, a: Disco) -> LostNode:
    a.register("web", id="1", port=80, static=True)
    return LostNode(saved(cluster))


def test_a_node_explains_a_loss_only_until_it_is_back(lost: LostNode) -> None:
    lost.remove(60, "node-down")
    lost.turn(20, "alive")

    past, present = replay(lost.data, [lost.ago(30), None])
    assert past["deck"] == "1 on b lost 30 s ago: b is down. Down: b."
    assert present["deck"].endswith(": b came back without it.")


@pytest.mark.parametrize(("state", "age"), [("draining", "16 min"), ("maint", "15 s")])
def test_a_state_keeps_its_age_while_the_node_is_away(lost: LostNode, state: str, age: str) -> None:
    drained = lost.instance | {"state": "draining"}
    returned = lost.instance | {"state": state}

    def record(seconds: int, kind: str, cause: str, before: Any, instance: Any) -> None:
        at = rfc3339(lost.ago(seconds))
        event = {"kind": kind, "cause": cause, "before": before, "instance": instance}
        lost.data["history"].append(event | {"at": at, "seen_at": at})

    record(990, "updated", "drained", lost.instance, drained)
    lost.remove(60, "node-down", state="draining")
    record(15, "added", "node-returned", None, returned)
    lost.turn(15, "alive")
    lost.data |= {"instances": [returned], "at": rfc3339(lost.now)}

    assert shown(lost.data)["services"]["web"]["why"].endswith(f" for {age}")


def test_a_state_whose_time_varies_is_listed_once(lost: LostNode) -> None:
    later = [it | {"at": rfc3339(lost.ago(60) + 1)} for it in lost.changes]

    assert shown(lost.data | {"laterWhy": [["b", {"changes": later}]]})["transitions"] == ["b down"]


def test_a_kept_instance_is_usable_and_says_why(lost: LostNode) -> None:
    lost.data["instances"] = [lost.instance | {"state": "suspect"}]

    past, present = replay(lost.data, [lost.ago(90), None])
    assert verdict(present) == ("b is down, all services are up", NOTABLE)
    assert present["services"]["web"]["cells"] == {"web/1@b": "suspect"}
    assert "kept although b is down" in present["deck"]
    assert past["services"]["web"]["cells"] == {"web/1@b": "passing"}


def test_a_returned_instance_is_not_called_kept(lost: LostNode) -> None:
    """The stream tells of a return before the list of members does."""
    lost.data["instances"], lost.member["instances"] = [lost.instance], 0

    assert shown(lost.data)["services"]["web"]["cells"] == {"web/1@b": "passing"}


def test_an_agent_without_peers_does_not_say_that_all_is_well(cluster: Cluster, a: Disco) -> None:
    a.register("web", port=80, static=True)
    data = saved(cluster)
    data["status"]["alone"] = True

    assert shown(data)["text"] == "This agent has reached no peer"


@pytest.mark.parametrize("is_kept", [False, True])
def test_a_host_that_has_lost_all_peers_may_be_cut_off(lost: LostNode, is_kept: bool) -> None:
    if is_kept:
        lost.data["instances"] = [lost.instance | {"state": "suspect"}]
    else:
        lost.remove(60, "node-down")
    third = lost.member | {"node": "c", "state": "alive"}
    lost.data["members"] += [third, lost.member | {"node": "d", "state": "left"}]
    assert "cut off" not in shown(lost.data)["text"]

    third["state"] = "down"
    page = shown(lost.data)
    assert verdict(page) == ("All other nodes are down, or this host is cut off", IMPAIRED)
    assert ("Down: web." in page["deck"]) is not is_kept


def test_the_headline_explains_the_latest_loss(lost: LostNode) -> None:
    lost.remove(600, "exit:SIGKILL", id="old")
    lost.remove(60, "node-down")

    assert shown(lost.data)["deck"].startswith("1 on b lost ")


@pytest.mark.parametrize(
    ("state", "expected"),
    [("passing", ("web is impaired", IMPAIRED)), ("maint", ("All services are up", NOTABLE))],
)
def test_killing_a_paused_version_raises_no_alarm(
    cluster: Cluster, a: Disco, state: str, expected: tuple[str, int]
) -> None:
    a.register("web", id="green", port=81, static=True)
    with killed_afterwards(a, "web", id="blue", tags=["blue"]):
        if state == "maint":
            a.pause_traffic("web", tag="blue")

    page = shown(saved(cluster))
    assert verdict(page) == expected
    assert page["services"]["web"]["cells"]["web/blue@a"] == "lost"


def test_a_display_name_is_searched(cluster: Cluster, a: Disco) -> None:
    a.register("admin", port=80, static=True, tags=["orders:grpc"])
    a.register("orders-grpc", port=80, static=True, display_name="orders:grpc")
    page = shown(saved(cluster), "orders:grpc")

    assert list(page["services"]) == ["admin", "orders-grpc"]
    assert page["opens"] == ["service", "orders-grpc"]


def test_a_restart_of_the_agent_gives_a_peer_no_age(cluster: Cluster, b: Disco) -> None:
    with away(cluster, "a"):
        pass
    data = saved(cluster)
    assert shown(data)["states"]["b"] == "alive"

    data["status"]["uptime_ms"] += 3_600_000  # so the peer has joined later
    assert shown(data)["states"]["b"].startswith("alive for ")


def test_a_pause_is_never_hidden_among_other_remarks(cluster: Cluster, a: Disco) -> None:
    for name in ("failing", "resting", "drained", "paused", "paused-too"):
        check = Check.ttl("1h", initial="passing")
        a.register("web", id=name, port=80, static=True, tags=[name], check=check)
    a.ttl("web/failing", "fail")
    a.maint("web/resting")
    a.drain("web/drained")
    for name in ("paused", "paused-too"):
        a.pause_traffic("web", tag=name, reason=name, force=True)

    why = shown(saved(cluster))["services"]["web"]["why"]
    assert " on a paused for " in why
    assert why.endswith("2 more (1 paused)")


def test_shares_name_the_nodes_that_a_rule_tells_apart(
    cluster: Cluster, a: Disco, b: Disco
) -> None:
    for disco in (a, b):
        for service in ("web", "api"):
            disco.register(service, port=80, static=True, wait_seen="all")
    a.weight_traffic("web", 3, node="b")
    wait_until(lambda: any(it.weights for it in a.list("web")))
    services = shown(saved(cluster))["services"]

    assert [(it["place"], it["share"]) for it in services["web"]["shares"]] == [
        ("on b", 0.75),
        ("on a", 0.25),
    ]
    assert [it["place"] for it in services["api"]["shares"]] == [""]


def test_a_meta_key_does_not_hide_the_field_of_its_name(cluster: Cluster, a: Disco) -> None:
    a.register("web", id="1", port=80, static=True, meta={"weight": "heavy"})
    a.update("web/1", weight=5)
    a.update("web/1", set={"weight": "light", "constructor": "x"})
    groups = shown(saved(cluster))["groups"]

    assert [text for it in groups[1:] for text in it["phrases"]] == [
        "weight 1 → 5",
        "meta weight heavy → light, constructor none → x",
    ]

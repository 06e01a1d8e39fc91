"""For how long the dashboard shows a lost instance."""

from typing import Any

import pytest

from discoagent import Disco
from discoagent.model.instance import rfc3339
from tests.agent.harness import Cluster
from tests.doors.dashboard.replay import moment, replay, saved_data, shown
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

IMPAIRED, WELL, DOWN = "app is impaired", "All is well", "app is down"
EVENTS = {
    "start": ("added", "registered"),
    "stop": ("removed", "exit:SIGTERM"),
    "kill": ("removed", "exit:SIGKILL"),
    "hide": ("removed", "node-down"),
}


@pytest.fixture(scope="module")
def sample() -> Any:
    """Return the saved data of a real agent with one instance."""
    with Cluster("a") as cluster, Disco(cluster["a"].socket) as disco:
        disco.register("app", port=80, static=True)
        return saved_data(cluster["a"].socket)


def after(sample: Any, story: str, members: str = "abc") -> Any:
    """Return the data after steps such as `stop a1` and `wait 20`, in minutes.

    The instance `a1` is on the node `a`. At first, `a1` and `b1` run.
    """
    instances, history = {}, []
    at = began = moment()
    for step in f"start a1, start b1, {story}".split(", "):
        action, name = step.split()
        at += 60_000 * int(name) if action == "wait" else 1000
        if action == "wait":
            continue
        kind, cause = EVENTS[action]
        before = instances.pop(name, None)
        if kind == "added":
            instances[name] = sample["instances"][0] | {"id": name, "node": name[0]}
        event = {"kind": kind, "cause": cause, "before": before, "instance": instances.get(name)}
        history.append(event | {"at": rfc3339(at), "seen_at": rfc3339(at)})
    return sample | {
        "at": rfc3339(at),
        "status": sample["status"] | {"uptime_ms": at - began},
        "members": [sample["members"][0] | {"node": it} for it in members],
        "instances": list(instances.values()),
        "history": history,
        "why": {},
    }


@pytest.mark.parametrize(
    ("story", "headline"),
    [
        ("kill b1, stop a1, start a1", IMPAIRED),
        ("kill b1, stop a1, start a2", IMPAIRED),
        ("kill b1, start a2, stop a1", IMPAIRED),
        ("kill b1, start a2, stop a1, start a3, stop a2", IMPAIRED),
        ("kill b1, stop a1, wait 30, start a1", IMPAIRED),
        ("stop a1, kill b1, start a2", IMPAIRED),
        ("start c1, kill b1, start a2, start c2, stop a1, stop c1", IMPAIRED),
        ("kill b1, start c1, kill a1", IMPAIRED),
        ("kill b1, start b1", WELL),
        ("kill b1, start b2", WELL),
        ("kill b1, start a2", WELL),
        ("kill b1, start c1", WELL),
        ("kill b1, start c1, stop a1", WELL),
        ("kill b1, start c1, stop c1", WELL),
        ("kill b1, start a2, start b2, stop a1", WELL),
        ("kill b1, stop a1, start a2, start a3", WELL),
        ("kill b1, start a2, wait 11, stop a1", WELL),
        ("start c1, stop c1, wait 11, kill b1, start c1", WELL),
        ("kill b1, wait 61", WELL),
        ("start c1, kill b1, wait 40, kill c1, wait 30, start a2", WELL),
    ],
)
def test_a_loss_lasts_until_the_service_has_gained_an_instance(sample, story, headline):
    assert shown(after(sample, story))["text"] == headline


def test_a_loss_ends_with_its_node_unless_the_service_has_no_instance(sample):
    data = after(sample, "kill b1, wait 5", members="a")
    page = shown(data)

    assert (page["text"], page["services"]["app"]["cells"]) == (WELL, {"app/a1@a": "passing"})
    assert "Lost" not in {it["label"] for it in page["figures"]}
    assert replay(data, [moment() + 60_000])[0]["text"] == IMPAIRED
    assert shown(after(sample, "stop a1, kill b1", members="a"))["text"] == DOWN


def test_a_loss_stays_if_its_node_is_down_or_unknown_since_the_start_of_the_agent(sample):
    data = after(sample, "kill b1, wait 5", members="ab")
    data["members"][1]["state"] = "down"
    assert shown(data)["text"] == IMPAIRED

    del data["members"][1]
    data["status"]["uptime_ms"] = 60_000
    for stored in (["b"], None):
        data["status"]["stored_peers"] = stored
        assert shown(data)["text"] == IMPAIRED


@pytest.mark.parametrize("members", ["a", "ab"], ids=["still away", "back without it"])
def test_the_headline_tells_a_loss_that_its_node_no_longer_explains(sample, members):
    data = after(sample, "hide b1, wait 5", members)
    data["status"] |= {"uptime_ms": 60_000, "stored_peers": ["b"]}
    page = shown(data)

    assert page["text"] == "All services are up"
    assert "b1 on b lost 5 min ago: b went down" in page["deck"]


@pytest.mark.release_only
def test_a_restarted_agent_tells_a_forgotten_node_from_one_that_is_down():
    with Cluster("a", "b", "c") as cluster, Disco(cluster["a"].socket) as a:

        def cells():
            return shown(saved_data(cluster["a"].socket))["services"]["app"]["cells"]

        for node in "abc":
            with Disco(cluster[node].socket) as disco:
                disco.register("app", id="1", static=True, hold=False, wait_seen="all")
        for node in "bc":
            cluster[node].kill()
        wait_until(lambda: len(a.list(all=True)) == 1)
        a.forget("b")
        assert cluster["a"].stop() == 0
        cluster.start("a")
        assert cells() == {"app/1@a": "passing", "app/1@c": "lost"}

        a.forget("c")
        assert cells() == {"app/1@a": "passing"}

"""Seeded stories on two agents. At each moment, the dashboard must agree with its own agent."""

import random
import re
from datetime import UTC, datetime
from typing import Any, NamedTuple

import pytest

from discoagent import Check, Disco
from tests.agent.harness import Cluster
from tests.doors.dashboard.changes import away
from tests.doors.dashboard.replay import moment, replay, saved_data
from tests.soak import in_soak
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

STEPS = 60
RESTARTS = 2
SERVICES = ("api", "db", "web")
REPORTS = ("pass", "pass", "pass", "warn", "fail")


class Truth(NamedTuple):
    """What the page's agent answered after a step."""

    at: int
    counts: dict[str, tuple[int, int]]  # total and usable, by service
    vanished: str | None  # the instance that ended while the agent was away


class Story:
    """Changes on the nodes `a` and `b`. The page is that of `a`."""

    def __init__(self, cluster: Cluster, clients: dict[str, Disco], seed: int) -> None:
        self._cluster, self._clients = cluster, clients
        self._random = random.Random(seed)

    def play(self) -> list[Truth]:
        restarts = self._random.sample(range(10, STEPS), RESTARTS)
        truths = []
        for step in range(STEPS):
            vanished = self._restart(step) if step in restarts else self._change(step)
            wait_until(self._agree)
            services = self._clients["a"].services()
            counts = {it["service"]: (it["total"], it["usable"]) for it in services}
            truths.append(Truth(moment(), counts, vanished))
        return truths

    def _agree(self) -> bool:
        a, b = ([it.to_json() for it in disco.list(all=True)] for disco in self._clients.values())
        return a == b

    def _register(self, node: str, step: int, **options: Any) -> str:
        service = self._random.choice(SERVICES)
        disco = self._clients[node]
        return disco.register(service, id=f"i{step}", port=80, static=True, **options).name

    def _change(self, step: int) -> None:
        choice = self._random.choice
        node = choice("ab")
        disco = self._clients[node]
        own = disco.list(all=True, node=node)
        if not own or self._random.random() < 0.15:
            self._register(node, step, check=Check.ttl("1h"))
            return
        name = choice(own).name
        changes = [
            *[lambda: disco.ttl(name, choice(REPORTS))] * 5,
            lambda: disco.maint(name, on=choice((True, False, False))),
            lambda: disco.maint(on=choice((True, False, False))),
            lambda: disco.drain(name),
            lambda: disco.update(name, weight=choice((1, 10, 190))),
            lambda: disco.deregister(name),
        ]
        choice(changes)()

    def _restart(self, step: int) -> str:
        """End a usable instance of `b` while the agent of `a` is away, and return its name."""
        self._clients["b"].maint(on=False)
        name = self._register("b", step)
        wait_until(self._agree)
        with away(self._cluster, "a"):
            self._clients["b"].deregister(name)
        return name


def outcome(event: Any) -> tuple[object, ...]:
    before = event["before"]["state"] if event["kind"] == "updated" else None
    return event["kind"], event["cause"], before, event["instance"] and event["instance"]["state"]


def name_of(event: Any) -> str:
    return "{service}/{id}@{node}".format_map(event["instance"] or event["before"])


def faults_of_the_feed(groups: list[Any]) -> list[str]:
    faults = []
    latest: dict[str, str] = {}
    for group in groups:
        events, line = group["events"], f"{group['subject']} {group['text']}"
        if len({outcome(it) for it in events}) > 1:
            faults.append(f"several outcomes: {line}")
        count = re.fullmatch(r"(\d+) instances", group["subject"])
        if (int(count[1]) if count else 1) != len({name_of(it) for it in events}):
            faults.append(f"wrong count: {line}")
        for event in events:
            if event["seen_at"] < latest.get(name_of(event), ""):
                faults.append(f"out of order: {line}")
            latest[name_of(event)] = event["seen_at"]
    return faults


def faults_at(truth: Truth, page: Any, states: dict[str, str]) -> list[str]:
    services = page["services"]
    counts = {name: (it["total"], it["usable"]) for name, it in services.items() if it["total"]}
    cells = {name: state for it in services.values() for name, state in it["cells"].items()}
    held = {name: state for name, state in cells.items() if state not in ("gone", "lost")}
    is_up = all(usable for _, usable in truth.counts.values())
    rules = {
        "counts": counts == truth.counts,
        "instances": held == states,
        "headline": is_up or not re.search(r"\b(up|well)\b", page["text"]),
        "vanished": truth.vanished is None or cells.get(truth.vanished) == "gone",
        "nodes": set(page["nodes"]) == {"a", "b"},
    }
    return [f"{rule}: {page['text']}" for rule, holds in rules.items() if not holds]


@pytest.mark.parametrize("seed", [0, 1, *map(in_soak, range(2, 20))])
def test_the_page_agrees_with_its_agent(cluster: Cluster, a: Disco, b: Disco, seed: int) -> None:
    truths = Story(cluster, {"a": a, "b": b}, seed).play()
    pages = replay(saved_data(cluster["a"].socket), [it.at for it in truths])

    faults = faults_of_the_feed(pages[-1]["groups"])
    for truth, page in zip(truths, pages, strict=True):
        then = a.at(datetime.fromtimestamp(truth.at / 1000, UTC), all=True)
        faults += faults_at(truth, page, {it.name: it.state for it in then})
    assert faults == []

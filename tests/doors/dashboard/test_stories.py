"""Seeded stories on two agents. At each moment, the dashboard must agree with its own agent."""

import random
import re
from datetime import UTC, datetime
from typing import Any, NamedTuple

import pytest

from discoagent import Check, Disco
from tests.agent.harness import Cluster
from tests.cli.ctl import ctl
from tests.doors.dashboard.changes import away
from tests.doors.dashboard.replay import moment, replay, saved_data, shown
from tests.soak import in_soak
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

STEPS = 60
RESTARTS = 2
STEPS_PER_PAGE = 20  # a page has only the rules of its present, so several are saved
SERVICES = ("api", "db", "web")
TAGS = ("blue", "green")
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
        self.faults_of_rules: list[str] = []
        self.steps_with_turns = 0

    def play(self) -> list[Truth]:
        for number in range(self._random.randint(9, 12)):  # about as many tag sets as are shown
            self._register(
                "a", STEPS + number, service="web", check=Check.ttl("1h", initial="passing")
            )
        restarts = self._random.sample(range(10, STEPS), RESTARTS)
        truths = []
        for step in range(STEPS):
            vanished = self._restart(step) if step in restarts else self._change(step)
            wait_until(self._agree)
            services = self._clients["a"].services()
            counts = {it["service"]: (it["total"], it["usable"]) for it in services}
            truths.append(Truth(moment(), counts, vanished))
            if step % 2:
                self.faults_of_rules += self._faults_of_turns()
            if (step + 1) % STEPS_PER_PAGE == 0:
                self.faults_of_rules += faults_of_rules(self._cluster["a"].socket)
        return truths

    def _agree(self) -> bool:
        a, b = ([it.to_json() for it in disco.list(all=True)] for disco in self._clients.values())
        return a == b

    def _register(self, node: str, step: int, service: str = "", **options: Any) -> str:
        service = service or self._random.choice(SERVICES)
        options = {"tags": [self._random.choice(TAGS), f"host{step}"], **options}
        disco = self._clients[node]
        return disco.register(service, id=f"i{step}", port=80, static=True, **options).name

    def _steer(self, disco: Disco) -> None:
        choice = self._random.choice
        service, selector = choice(SERVICES), {"tag": choice(TAGS), "node": choice((None, "a"))}
        rules = [it for it in disco.traffic()["rules"] if it["action"] == "pause"]
        if rules and self._random.random() < 0.3:
            rule = choice(rules)
            disco.resume_traffic(rule["service"], tag=rule["tags"], node=rule["node"])
        elif self._random.random() < 0.3:
            disco.pause_traffic(service, **selector, force=True, in_advance=True, duration="1h")
        else:
            disco.weight_traffic(service, choice((1, 3, 19)), **selector, in_advance=True)

    def _advance_turn(self, node: str) -> None:
        """Try to take a turn, or bring its holder back, or end it."""
        turns = self._clients[node].status()["turns"]
        if not turns:
            with self._cluster[node].raw() as raw:
                raw.ask("take-turn", keep=dict.fromkeys(SERVICES, 0), settle_ms=3_600_000)
        elif self._random.random() < 0.7:
            self._clients[min(turns)].maint(on=False)
        else:
            self._clients[node].end_turn(min(turns))

    def _faults_of_turns(self) -> list[str]:
        """The page names each turn, and is not calm while its holder's `doctor` warns of it."""
        faults = []
        for holder in self._clients["a"].status()["turns"]:
            warns = "turn lasts" in str(self._cluster[holder].findings())
            page = shown(data := saved_data(self._cluster["a"].socket))
            is_wrong = "turn" not in page["deck"] or (warns and page["text"] == "All is well")
            if is_wrong and holder in data["status"]["turns"]:  # it may have ended meanwhile
                faults.append(f"turn of {holder}: {page['text']}. {page['deck']}")
            self.steps_with_turns += 1
        return faults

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
            *[lambda: self._steer(disco)] * 3,
            *[lambda: self._advance_turn(node)] * 2,
        ]
        choice(changes)()

    def _restart(self, step: int) -> str:
        """End a usable instance of `b` while the agent of `a` is away, and return its name."""
        self._clients["b"].maint(on=False)
        name = self._register("b", step, tags=[])  # no rule selects it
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


def faults_of_rules(socket: str) -> list[str]:
    """Compare the rules and shares of a new page with those of `discoctl traffic list`."""
    page, env = shown(saved_data(socket)), {"DISCO_SOCKET": socket}
    rules = ctl("traffic", "list", "-o", "json", env=env).json["rules"]
    on_page = [
        {key: it[key] for key in rules[0]} | {"instances": it["selected"]} for it in page["rules"]
    ]
    faults = [] if sorted(on_page, key=str) == sorted(rules, key=str) else [f"rules: {on_page}"]
    for name, service in page["services"].items():
        table = ctl("traffic", "list", name, env=env).out.partition("SHARE\n")[2]
        printed = sorted(re.findall(r"[\w.%]+", line) for line in table.splitlines())
        rows = [
            [
                name,
                *it["tags"],
                it["state"],
                f"{it['weight']}",
                f"{it['count']}",
                it["text"],
            ]
            for it in service["shares"]
        ]
        if sorted(rows) != printed:
            faults.append(f"shares: {sorted(rows)}, not {printed}")
    return faults


def faults_at(truth: Truth, page: Any, states: dict[str, str]) -> list[str]:
    services = page["services"]
    counts = {name: (it["total"], it["usable"]) for name, it in services.items() if it["total"]}
    cells = {name: state for it in services.values() for name, state in it["cells"].items()}
    held = {
        name: state for name, state in cells.items() if state not in ("gone", "lost", "stopped")
    }
    is_up = all(usable for _, usable in truth.counts.values())
    rules = {
        "counts": counts == truth.counts,
        "instances": held == states,
        "headline": is_up or not re.search(r"\b(up|well)\b", page["text"]),
        "vanished": truth.vanished is None or cells.get(truth.vanished) == "gone",
        "nodes": set(page["nodes"]) == {"a", "b"},
    }
    return [f"{rule}: {page['text']}" for rule, holds in rules.items() if not holds]


@pytest.mark.release_only
@pytest.mark.parametrize("seed", [0, 1, *map(in_soak, range(2, 20))])
def test_the_page_agrees_with_its_agent(cluster: Cluster, a: Disco, b: Disco, seed: int) -> None:
    story = Story(cluster, {"a": a, "b": b}, seed)
    truths = story.play()
    pages = replay(saved_data(cluster["a"].socket), [it.at for it in truths])

    faults = story.faults_of_rules + faults_of_the_feed(pages[-1]["groups"])
    for truth, page in zip(truths, pages, strict=True):
        then = a.at(datetime.fromtimestamp(truth.at / 1000, UTC), all=True)
        faults += faults_at(truth, page, {it.name: it.state for it in then})
    assert faults == []
    assert story.steps_with_turns or seed > 1

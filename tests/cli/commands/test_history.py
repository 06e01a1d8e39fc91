"""`history at why`: the event log of an agent, and the evidence for a node's state."""

import os
import re
import subprocess
import sys
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pytest

from discoagent.client import Disco
from discoagent.model.instance import rfc3339
from tests.agent.constants import NEVER_ALONE
from tests.cli.agents import Agent, Pair
from tests.cli.contract import faults
from tests.cli.ctl import Ask
from tests.client.stub import GREETING, Reply, Stub
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough


@pytest.fixture
def there(agent: Agent, ask: Ask, monkeypatch: pytest.MonkeyPatch) -> str:
    """Add, update and remove an instance; return a time at which it existed."""
    monkeypatch.setenv("DISCO_SOCKET", agent.socket)
    ask("register", "web", "--id", "1", "--port", "80", "--static")
    ask("update", "web/1", "--port", "81")
    with Disco(agent.socket, timeout=DEADLINE) as disco:
        seen = disco.history("web/1")[-1].seen_at
    assert seen is not None
    wait_until(lambda: rfc3339(time.time_ns() // 1_000_000) > seen)  # a moment has but one name
    ask("deregister", "web/1")
    return seen


@pytest.mark.quick
def test_history_of_an_instance(there: str, ask: Ask) -> None:
    """`history` prints events, oldest first; `why` prints the last one as a summary before."""
    answer = ask("history", "web/1")
    assert answer.code == 0
    assert [text.split()[1:3] for text in answer.out.splitlines()] == [
        ["added", "web/1@a"],
        ["updated", "web/1@a"],
        ["removed", "web/1@a"],
    ]

    why = ask("why", "web/1@a")

    assert why.code == 0
    first, because, who, seen, *events = why.out.splitlines()
    assert "web/1@a ended " in first
    assert because.strip() == "Because: removed, deregistered"
    assert who.strip().startswith("By: uid ")
    assert seen.strip().startswith("Seen here: ")
    assert events == answer.out.splitlines()
    assert ask("history", "-o", "name").out == "web/1@a\n" * 3
    assert there in ask("history", "-o", "json").out


def test_why_says_which_mode_has_ended(there: str, ask: Ask) -> None:
    ask("register", "db", "--static")
    for begin, end, text in (
        ("drain", "drain --undo", "draining ended"),
        ("drain", "maint off", "draining ended"),
        ("maint on", "maint off", "maintenance ended"),
    ):
        ask(*begin.split(), "db")
        assert "ended" not in ask("why", "db").out
        ask(*end.split(), "db")
        assert f"Because: {text}\n" in ask("why", "db").out
        assert ask("why", "db", "-o", "json").json[-1]["cause"] == "maint"


def test_why_a_check_is_still_pending(there: str, ask: Ask) -> None:
    """The event with the reason does not begin the state."""
    ask("register", "db", "--static", "--check", "ttl:1h")
    added = ask("why", "db", "-o", "json").json[0]["at"][:19]
    wait_until(lambda: rfc3339(time.time_ns() // 1_000_000)[:19] > added)
    ask("ttl", "fail", "db")

    first, because, *_, event = ask("why", "db", "--utc").out.splitlines()
    assert f"is pending since {added}" in first
    assert because.strip() == "Because: ttl: its owner reported critical"
    assert event.endswith("still pending (ttl: its owner reported critical) cause=check")
    ask("drain", "db")
    ask("drain", "--undo", "db")
    assert "Because: draining ended; ttl: its owner" in ask("why", "db").out


def test_why_begins_with_the_latest_registration(there: str, ask: Ask) -> None:
    ask("register", "web", "--id", "1", "--port", "82", "--static")

    assert [it["kind"] for it in ask("why", "web/1", "-o", "jsonl").lines] == ["added"]
    assert len(ask("history", "1", "-o", "json").json) == 4
    assert "web/1@a is passing since " in ask("why", "1").out
    assert "  By: uid" in ask("why", "1", "-o", "wide").out


def test_an_id_that_fits_several(there: str, ask: Ask) -> None:
    """Removed instances count as well, and the error names all matches."""
    ask("register", "db", "--id", "1", "--static")

    for command in ("why", "history"):
        answer = ask(command, "1")
        assert answer.code == 2
        assert answer.err == (
            "discoctl: 1 matches 1 present and 1 former instances, name one: "
            "db/1@a (passing), web/1@a (deregistered)\n"
        )


def test_an_unknown_id(there: str, ask: Ask) -> None:
    """An id that no instance has or had is an error; an instance without recent events is none."""
    history, why = ask("history", "nope"), ask("why", "nope")

    assert history.code == 1
    assert history.err.startswith("discoctl: nope: the event log has no instance of this name; ")
    assert why.code == 1
    assert "neither a node nor an instance" in why.err
    assert ask("history", "web/1", "--since", "1ms") == (0, "", "")


def test_a_service_names_its_instance(there: str, ask: Ask) -> None:
    """A present one comes before those that are gone; several are an error that names them."""
    assert [it["kind"] for it in ask("history", "web", "-o", "jsonl").lines][-1] == "removed"
    ask("register", "web", "--port", "90", "--static")
    assert ask("why", "web", "-o", "json").json[-1]["instance"]["id"] == "web-90"
    ask("register", "web", "--port", "91", "--static")
    several = ask("history", "web")

    assert several.code == 1
    assert "web/web-91@a (passing), web/web-90@a (passing), web/1@a (deregistered)" in several.err


def test_at_is_list_as_it_was(there: str, ask: Ask) -> None:
    """All options of `list` work, and the global ones at any place."""
    (then,) = ask("at", there, "list", "-o", "json").json
    assert then["port"] == 81
    assert ask("list", "-o", "json").json == []
    for words in (
        ("-o", "name", "at", there, "list"),
        ("at", "-o", "name", there, "list", "web"),
        ("at", there, "-o", "name", "list", "--all"),
        ("at", there, "list", "-f", "port > 80", "-o", "name"),
    ):
        assert (ask(*words).code, ask(*words).out) == (0, "web/1@a\n")
    assert ask("at", there, "list", "db").code == 1
    assert ask("at", "-0", "list").code == 0
    assert ask("at", "-1h", "list", "--help").code == 0


def test_the_record_begins_later(there: str, ask: Ask) -> None:
    """The exit code is 5, and the output has the nearest known state."""
    for words in (("at", "-1h", "list"), ("history", "--since", "1h")):
        answer = ask(*words)
        assert answer.code == 5
        assert "the event log of this agent begins later, at 20" in answer.err
    assert len(ask("history", "--since", "1h", "-o", "json").json) == 3


def test_an_unknown_name_may_be_older_than_the_log(agent, ask):
    begins = re.search(r"at (20\S+Z)", ask("history", "--since", "1h").err)[1]

    for line in ("why db", "why db@a", "history db", "history --service db"):
        answer = ask(*line.split())
        assert answer.code == 1
        assert f"the log begins at {begins}" in answer.err


def test_why_does_not_date_a_state_by_its_first_sight(agent, own_disco, ask):
    registered = own_disco.register("db", port=1, static=True).instance.registered_at
    constants = NEVER_ALONE  # or the instance may arrive after it is ready
    with (
        Agent("b", agent.directory, constants=constants) as late,
        Disco(late.socket, timeout=DEADLINE) as disco,
    ):
        late.start(agent.endpoint)

        def why(condition):
            wait_until(lambda: disco.list(all=True, filter=condition))
            return ask("why", "db", "--utc", "--socket", late.socket)

        first = why("port == 1")
        ask("update", "db", "--port", "2")
        updated = why("port == 2")
        ask("maint", "on", "db")
        changed = why('state == "maint"')

    for answer in (first, updated):
        assert answer.code == 5
        assert "db/db-1@a is passing; that state is older than the event log\n" in answer.out
        assert f"Registered: {registered}" in answer.out
    assert "Because" not in first.out
    assert "db/db-1@a is maint since 20" in changed.out


@pytest.mark.parametrize(
    ("line", "variable", "seconds"),
    [("history", "", 30), ("history", "7s", 7), ("history --timeout 9s", "7s", 9), ("list", "", 2)],
)
def test_only_history_has_a_longer_default_timeout(ask, monkeypatch, line, variable, seconds):
    timeouts, create = [], Disco.__init__

    def record(disco, socket, *, timeout):
        timeouts.append(timeout)
        create(disco, socket, timeout=timeout)

    monkeypatch.setattr(Disco, "__init__", record)
    monkeypatch.setenv("DISCO_TIMEOUT", variable)
    ask(*line.split())

    assert timeouts == [seconds]


def test_while_the_agent_was_away(tmp_path: Path, ask: Ask) -> None:
    """The remark has the time during which the agent was not running."""
    socket = str(tmp_path / "stub.sock")

    def answers(operation: str, number: int, _: dict[str, Any]) -> Iterable[Reply]:
        body = {"partial": False, "missing_ms": [0, 60_000]}
        return [(number, 0, GREETING if operation == "hello" else body)]

    with Stub(socket, answers):
        answer = ask("at", "-1h", "list", "--socket", socket)

    assert answer.code == 5
    assert (
        "this agent was not running from 1970-01-01T00:00:00.000Z until 1970-01-01T00:01:00.000Z"
        in answer.err
    )


EVIDENCE = {
    "silence_ms": 4_100,
    "beat": 812,
    "spoke_ms": 6_300,
    "answered_ms": None,
    "told_ms": 5_900,
    "told_by": "h2",
    "port": "silent",
    "dialled_ms": 500,
    "refused_ms": None,
    "refused_by": None,
    "farewell": False,
    "witnesses": [
        {"node": "h2", "asked_ms": 400, "beat": 811, "heard_ms": 5_900, "refused_ms": None}
    ],
    "silent": 3,
    "present": 4,
}


NOTHING: dict[str, Any] = {
    **{key: None for key, value in EVIDENCE.items() if value is None or key.endswith("_ms")},
    "beat": 0,
    "told_by": None,
    "port": None,
    "witnesses": [],
    "silent": 0,
    "present": 0,
}


AT = "2026-01-01T00:00:00.000Z"


def knows(state: str, **more: Any) -> dict[str, Any]:
    """Return an agent's answer about the node h3."""
    change = {
        "at": AT,
        "incarnation": 7,
        "before": "suspect",
        "after": "down",
        "reason": "silent for 4.1 s",
        "evidence": EVIDENCE,
    }
    return {
        "node": "h3",
        "incarnation": 7,
        "state": state,
        "checks": [],
        "maint": None,
        "paused": None,
        "lost_services": [],
        "since": AT,
        "reason": "silent for 4.1 s",
        "evidence": EVIDENCE,
        "clears": "its agent starts again",
        "due_ms": 90_000,
        "changes": [change],
        **more,
    }


def why(body: dict[str, Any], tmp_path: Path, ask: Ask) -> list[str]:
    """Return the output of `why h3` for this answer."""
    socket = str(tmp_path / "stub.sock")
    assert faults(body, "why") == []
    with Stub(socket, lambda _operation, number, _: [(number, 0, body)]):
        answer = ask("why", "h3", "--utc", "--socket", socket)
    assert answer.code == 0
    return [text.strip() for text in answer.out.splitlines()]


def test_why_a_node_is_down(tmp_path: Path, ask: Ask) -> None:
    """The output has the evidence with times and sources, and past states."""
    known = [
        "last seen directly 6.3s {} (heartbeat 812)",
        "last seen by h2 5.9s {}",
        "only 4.1s of that silence count, because this agent was suspended",
        "h2, asked 400ms {}, had seen it 5.9s {} (heartbeat 811)",
        "its port was tried 500ms {}: no answer",
        "3 of 4 nodes are silent: this agent may be cut off",
    ]
    assert why(knows("down"), tmp_path, ask) == [
        f"\N{BLACK CIRCLE} h3 is down since {AT}",
        "Because: silent for 4.1 s",
        *(f"Evidence: {each}".format("ago", "ago") for each in known),
        "Clears when: its agent starts again",
        "Otherwise: forgotten in 1m 30s",
        "Incarnation: 7",
        f"{AT} suspect -> down: silent for 4.1 s",
        *(each.format("before", "before") for each in known),
    ]


def test_why_with_little_evidence(tmp_path: Path, ask: Ask) -> None:
    """Missing evidence is left out."""
    refused = {**NOTHING, "farewell": True, "refused_ms": 900, "refused_by": "h2", "port": "open"}
    refused |= {"dialled_ms": 100, "answered_ms": 2_000, "silence_ms": 2_000}
    body = knows("restarting", evidence=refused, due_ms=None, clears=None, changes=[], reason="")

    assert why(body, tmp_path, ask) == [
        f"\N{BLACK CIRCLE} h3 is restarting since {AT}",
        "Evidence: never seen directly",
        "Evidence: it answered a probe sent 2.0s ago",
        "Evidence: its port was tried 100ms ago: it answers",
        "Evidence: h2 found its port closed or mute 900ms ago",
        "Evidence: it announced that it stops",
        "Incarnation: 7",
    ]


def test_why_of_a_node_has_only_its_last_changes(tmp_path: Path, ask: Ask) -> None:
    body = knows("down", lost_services=[f"s{it:02}" for it in range(14)])
    body["changes"] = [{**body["changes"][0], "reason": f"number {it}"} for it in range(30)]

    answer = why(body, tmp_path, ask)

    assert answer[2].startswith("Lost with it: instances of s00, s01")
    assert answer[2].endswith("s11 and 2 more")
    assert answer[12:18] == [
        "(25 earlier changes; -o wide lists all)",
        *(f"{AT} suspect -> down: number {it}" for it in range(25, 30)),
    ]
    assert answer[18] == "last seen directly 6.3s before (heartbeat 812)"


def test_why_of_a_forgotten_node(tmp_path: Path, ask: Ask) -> None:
    """A forgotten node has past evidence only."""
    answer = why(knows("forgotten", evidence=None, due_ms=None), tmp_path, ask)

    assert answer[:4] == [
        f"\N{BLACK CIRCLE} h3 is forgotten since {AT}",
        "Because: silent for 4.1 s",
        "Clears when: its agent starts again",
        "Incarnation: 7",
    ]


def test_durations_in_several_parts(there: str, ask: Ask) -> None:
    """Flags take days and spaces, and `at` takes them after its dash."""
    assert len(ask("history", "--since", "7d", "web/1").out.splitlines()) == 3
    assert "begins later" in ask("at", "-1h30m", "list").err
    assert ask("register", "job", "--ttl", "1h 0m").code == 0
    assert "lease 1h 0m" in ask("get", "job/job").out
    assert ask("maint", "ON", "job/job", "--for", "2d").code == 0


def test_the_other_matches_are_named(pair: Pair, disco: Disco, ask: Ask) -> None:
    """The default id is equal on all nodes, so the one that has ended hides behind the own one."""
    disco.register("shop", port=80)
    assert ask("why", "shop").err == ""
    with Disco(pair[1].socket, timeout=disco.timeout) as at_b:
        at_b.register("shop", port=80)
        wait_until(lambda: len(disco.list("shop")) == 2)
    wait_until(lambda: len(disco.list("shop")) == 1)

    for command in ("why", "history"):
        for name in ("shop", "shop-80", "shop/shop-80"):
            answer = ask(command, name, "-o", "json")
            exact = ask(command, f"{name}@a", "-o", "json")
            assert (answer.code, answer.out, exact.err) == (0, exact.out, "")
            assert answer.err == f"discoctl: {name} also matches shop/shop-80@b (deregistered)\n"


@pytest.mark.parametrize(("service", "kept"), [("cron", "cron"), ("batch", "main")])
def test_of_many_matches_the_latest_are_named(
    disco: Disco, ask: Ask, service: str, kept: str
) -> None:
    disco.register(service, id=kept)
    for number in range(7):
        disco.register(service, id=f"run{number}").close()

    named = ", ".join(f"{service}/run{number}@a (deregistered)" for number in (6, 5, 4, 3, 2))
    assert (
        ask("why", service, "-o", "json").err
        == f"discoctl: {service} also matches {named} and 2 more (2 deregistered)\n"
    )


def test_the_history_of_a_name_whose_instances_have_all_ended(disco, ask):
    for number in range(14):
        disco.register("gone", id=f"r{number:02}").close()

    named = ", ".join(f"gone/r{it:02}@a (deregistered)" for it in range(13, 1, -1))
    said = f"discoctl: gone matches 14 former instances, name one: {named}"
    said += " and 2 more (2 deregistered)\n"
    assert ask("history", "gone") == (1, "", said)


def test_the_history_of_a_service(pair, disco, ask):
    disco.register("fleet", id="one").close()
    disco.register("other", id="fleet")
    with Disco(pair[1].socket, timeout=disco.timeout) as at_b:
        at_b.register("fleet", id="two")
        disco.wait("fleet")
        answer = ask("history", "--service", "fleet", "-o", "json")

    events = [(it["kind"], (it["instance"] or it["before"])["id"]) for it in answer.json]
    assert (answer.code, events) == (0, [("added", "one"), ("removed", "one"), ("added", "two")])
    assert ask("history", "--service", "other", "--since", "1ms") == (0, "", "")
    assert ask("history", "--service", "flet").code == 1
    assert ask("history", "one", "--service", "fleet").code == 2


@pytest.mark.usefixtures("disco")
def test_why_with_a_second_check_that_fails(ask: Ask) -> None:
    """The instance keeps the reason of the first, so the event's line must name the second."""
    ask("register", "two", "--static", "--check", "ttl:1h,id=one", "--check", "ttl:1h,id=other")
    for check in ("one", "other"):
        assert ask("ttl", "fail", "two", "--check", check).code == 0

    *_, first, second = ask("why", "two").out.splitlines()

    assert "still pending (one: its owner reported critical)" in first
    assert "check other: pending: its owner reported critical" in second


def test_why_names_who_gave_the_reason(disco: Disco, ask: Ask) -> None:
    disco.register("held", static=True)
    disco.drain("held")
    other = "import discoagent; discoagent.Disco(timeout=30).update('held', weight=2)"
    subprocess.run([sys.executable, "-c", other], check=True)

    assert re.search(rf"By: .*\b{os.getpid()}\b", ask("why", "held").out)


@pytest.mark.parametrize("words", [(), ("web/1",), ("--service", "web"), ("--since", "1h")])
def test_only_the_last_events(there: str, ask: Ask, words: tuple[str, ...]) -> None:
    """With enough events, it is no gap that the log begins later."""
    events = ask("history", *words, "-o", "json").json

    last = ask("history", *words, "--limit", "2", "-o", "json")

    assert (last.code, last.json, len(events)) == (0, events[-2:], 3)

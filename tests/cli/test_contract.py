"""The JSON output and the exit code of each command, compared with the schemas."""

import json
import re
import select
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from jsonschema import Draft202012Validator

from discoagent.cli.app import COMMANDS
from discoagent.cli.commands.schema import ARRAY, LINES, ONE, OUTPUTS, schema_of
from discoagent.client import Disco
from tests.cli.agents import Agent, Pair
from tests.cli.contract import faults, schemas
from tests.cli.ctl import ANSWER_SECONDS, Answer, Ask, command, ctl, line, started
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

WITHOUT_JSON = {
    "completion": "a script for a shell",
    "dev": "what a shell reads, then events as of watch",
    "render": "a file",
    "proxy": "a file",
    "run": "what its command prints",
    "sd": "the format of Prometheus",
    "turn": "what its command prints",
}
OPEN = {"check.json", "meta.json"}  # whose objects may have more
# What is asked (of agent a), the schema and the shape of what is printed, and the exit code.
CASES: list[tuple[str, str, str, int]] = [
    ("list", "instance", ARRAY, 0),
    ("list nope", "instance", ARRAY, 1),
    ("list --all -f port>1", "instance", ARRAY, 0),
    ("services", "service", ARRAY, 0),
    ("resolve web", "instance", ARRAY, 0),
    ("resolve web --one", "instance", ONE, 0),
    ("resolve nope", "instance", ARRAY, 1),
    ("get checked", "instance", ONE, 0),
    ("watch --count 0", "event", LINES, 0),
    ("watch --topic room --count 0", "presence-event", LINES, 0),
    ("wait web", "instance", ARRAY, 0),
    ("wait nope --timeout 10ms", "instance", ARRAY, 124),
    ("register leased --ttl 1h", "instance", ONE, 0),
    ("register leased --ttl 1h --wait-seen all", "seen", ONE, 0),
    ("register leased --ttl 1h --wait-seen 7", "seen", ONE, 5),
    ("update web/web-80@a --tag x", "instance", ONE, 0),
    ("renew leased", "instance", ONE, 0),
    ("ttl pass checked", "instance", ONE, 0),
    (
        "check add checked ttl:1h,id=a,name=A,notes=n,initial=passing,deregister_after=1h",
        "instance",
        ONE,
        0,
    ),
    ("drain checked --dry-run", "drain-plan", ARRAY, 1),
    ("drain checked --wait", "instance", ONE, 0),
    ("maint on checked --reason disk --for 1h", "instance", ONE, 0),
    ("check add --node ttl:1h,id=disk,initial=passing", "check", ARRAY, 0),
    ("ttl pass --node", "check", ARRAY, 0),
    ("maint off checked", "instance", ONE, 0),
    ("maint off", "instance", ARRAY, 0),
    ("reload --dry-run", "reload", ONE, 0),
    ("deregister leased", "instance", ONE, 0),
    ("presence", "topic", ARRAY, 0),
    ("presence room", "presence", ONE, 0),
    ("presence nobody", "presence", ONE, 1),
    ("track room bob --ttl 1h", "tracked", ONE, 0),
    ("retrack room REF", "tracked", ONE, 0),
    ("untrack room REF", "tracked", ONE, 0),
    ("broadcast cache flush", "sent", ONE, 0),
    ('broadcast cache flush {"key":[1]}', "sent", ONE, 0),
    ("listen cache --timeout 10ms", "message", LINES, 124),  # test_broadcast.py has its lines
    ("members", "member", ARRAY, 0),
    ("datacenters", "datacenter", ARRAY, 0),
    ("status", "status", ONE, 0),
    ("status --wait-ready 1s", "status", ONE, 0),
    ("join 127.0.0.1:1 --timeout 100ms", "joined", ARRAY, 1),
    ("ping", "ping", ONE, 0),
    ("traffic weight web 2 --for 1h", "traffic-change", ONE, 0),
    ("traffic pause web --tag v2 --force --reason 500s", "traffic-change", ONE, 0),
    ("traffic list", "traffic", ONE, 0),
    ("traffic resume web --tag v2", "traffic-change", ONE, 0),
    ("traffic unweight web", "traffic-change", ONE, 0),
    ("why b", "why", ONE, 0),
    ("why a", "why", ONE, 0),
    ("why web/web-80@a", "recorded", ARRAY, 0),
    ("why --service web", "outcome", ARRAY, 0),
    ("services --all", "known-service", ARRAY, 0),
    ("history", "recorded", ARRAY, 0),
    ("history web-80", "recorded", ARRAY, 0),
    ("history --since 24h", "recorded", ARRAY, 5),
    ("at -1h list", "instance", ARRAY, 5),
    ("at -1ms list web --all", "instance", ARRAY, 0),
    ("converged", "converged", ONE, 0),
    ("doctor", "diagnosis", ARRAY, 0),
    ("bundle bundle.tar.gz", "bundle", ONE, 0),
    ("dashboard --out page.html", "bundle", ONE, 0),
    ("log-level", "log-level", ONE, 0),
    ("metrics", "metric", ARRAY, 0),
    ("lookups", "lookups", ONE, 0),
    ("keygen cluster.key", "key", ONE, 0),
    ("keys status", "node-keys", ARRAY, 0),
    ("init agent.toml", "step", ARRAY, 0),
    ("manual", "page", ARRAY, 0),
    ("schema", "output", ARRAY, 0),
    ("install-units --root root", "step", ARRAY, 0),
    ("uninstall-units --root root", "step", ARRAY, 0),
    ("version", "version", ONE, 0),
    ("sim --seeds 1 --nodes 2 --seconds 1", "sim", ONE, 0),
    ("sim --seeds 1 --datacenters", "sim", ONE, 0),
    ("sim --seeds 1 --nodes 3 --seconds 2 --pause --restart --clog --partition", "sim", ONE, 0),
    ("version --socket /nowhere/agent.sock", "version", ONE, 0),
]
# What comes to nothing, and its exit code: an error on stderr.
ERRORS: list[tuple[str, int]] = [
    ("get nope", 1),
    ("resolve nope --one", 1),
    ("register x --pid 4194304", 1),
    ("nope", 2),
    ("list --nope", 2),
    ("list -f port=1", 2),
    ("dashboard --out none/page.html", 2),
    ("register x", 2),
    ("register x --static --tag=", 2),
    ("broadcast cache flush []", 2),
    ("listen cache --run-missed", 2),
    ("ping --socket /nowhere/agent.sock", 3),
    ("update remote --port 1", 4),
    ("forget a", 4),
    ("keys use 3f9a", 4),
    ("keys status 3f9a", 2),
    ("traffic pause nope", 1),
    ("traffic pause web", 4),
    ("forget b", 4),
    ("forget nope", 1),
    ("why nope", 1),
    ("why web/nope", 1),
    ("at yesterday list", 2),
    ("at 2999-01-01T00:00:00Z list", 2),
    ("at -1h", 2),
    ("at -1h members", 2),
    ("register web --port 80 --static", 6),
    ("wait nope --timeout 10ms", 124),
]


@pytest.fixture(scope="module", autouse=True)
def instances(empty_pair: Pair) -> Iterator[None]:
    """Register the instances of the cases, and wait until `a` lists them."""
    a, b = empty_pair
    with (
        Disco(a.socket, timeout=ANSWER_SECONDS) as at_a,
        Disco(b.socket, timeout=ANSWER_SECONDS) as at_b,
    ):
        at_a.register("web", port=80, tags=["v2"], meta={"zone": "a"})
        ctl("register", "checked", "--static", "--check", "ttl:1h", env={"DISCO_SOCKET": a.socket})
        ctl("check", "add", "--node", "ttl:1h,id=disk,initial=passing", "--socket", a.socket)
        at_b.register("remote", id="remote", static=True)
        at_a.track("room", "alice", {"device": "tv"})
        for event in at_a.watch("remote", timeout=30):
            if event.kind == "added":
                break
        yield
        at_a.remove_check(None, "disk")


@pytest.fixture
def at_a(pair: Pair, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Agent:
    """Make agent `a` the default, and change to a directory for files."""
    monkeypatch.setenv("DISCO_SOCKET", pair[0].socket)
    monkeypatch.chdir(tmp_path)
    return pair[0]


def values(answer: Answer, shape: str, chosen: str) -> list[object]:
    """Return the printed values; check that they are one value, an array, or lines."""
    if chosen == "jsonl" or shape == LINES:
        return answer.lines
    found = json.loads(answer.out)
    assert isinstance(found, list) == (shape == ARRAY)
    return found if isinstance(found, list) else [found]


def _objects(value: object) -> Iterator[dict[str, Any]]:
    """Yield each part of a schema that describes the fields of an object."""
    if isinstance(value, dict):
        if isinstance(value.get("properties"), dict) and "required" in value:
            yield value
        for each in value.values():
            yield from _objects(each)
    elif isinstance(value, list):
        for each in value:
            yield from _objects(each)


@pytest.mark.parametrize("name", sorted(schemas()))
def test_a_schema_promises_all_its_fields(name: str) -> None:
    """Each field of a schema is explained and required, and no object has further fields."""
    Draft202012Validator.check_schema(schemas()[name])
    for each in _objects(schemas()[name]):
        properties = each["properties"]
        assert [it for it in properties if "description" not in properties[it]] == []
        if name in OPEN:
            assert set(properties) >= set(each["required"])
        else:
            assert list(properties) == each["required"]
            assert each["additionalProperties"] is False


def formats(asked: str) -> list[str]:
    """Return the formats in which a case runs: both, but one each for the two slow simulations."""
    if asked.startswith("sim "):
        return ["json" if "--pause" in asked else "jsonl"]
    return ["json", "jsonl"]


@pytest.mark.parametrize(
    ("case", "chosen"),
    [pytest.param(it, chosen, id=f"{it[0]}-{chosen}") for it in CASES for chosen in formats(it[0])],
)
def test_an_output_is_what_was_promised(
    case: tuple[str, str, str, int], chosen: str, at_a: Agent, ask: Ask
) -> None:
    """The output matches its schema, and the exit code is documented."""
    asked, schema, shape, code = case
    if "leased" in asked and not asked.startswith("register"):
        ask("register", "leased", "--ttl", "1h")
    if asked.startswith("uninstall-units"):
        ask(*asked.removeprefix("un").split())
    if "REF" in asked:
        asked = asked.replace("REF", ask("track", "room", "carol", "--ttl", "1h").out.strip())
    answer = ask(*asked.split(), "-o", chosen)

    assert answer.code == code
    assert code in documented(asked)
    if code in (0, 5) or answer.out:
        found = values(answer, shape, chosen)
        assert [faults(each, schema) for each in found if faults(each, schema)] == []
        assert found or code
    name = asked.split(maxsplit=1)[0]
    assert (name, schema, shape) in {(it.command, it.schema, it.shape) for it in OUTPUTS}
    if chosen == "json" and answer.out and shape != LINES:
        Draft202012Validator(schema_of(name)).validate(answer.json)


def documented(asked: str) -> set[int]:
    """Return the exit codes that the help of the command explains, and the general ones."""
    name = asked.split(maxsplit=1)[0]
    exits = command(name).exits if name in COMMANDS else {}
    return set(exits) | {0, 2, 3, 6, 124}


def test_events_of_every_kind(at_a: Agent) -> None:
    """Each event has its cause and matches the schema."""
    with started("watch", "event", "--count", "4", "--socket", at_a.socket) as watch:
        events = [json.loads(line(watch))]
        with Disco(at_a.socket, timeout=ANSWER_SECONDS) as disco:
            event = disco.register("event", port=1, ttl="1h")
            event.update(port=2)
            event.close()
        with subprocess.Popen(["sleep", "1000"]) as process:
            ctl("register", "event", "--pid", str(process.pid), env={"DISCO_SOCKET": at_a.socket})
            process.kill()
        events += [json.loads(line(watch)) for _ in range(4)]

    assert [faults(each, "event") for each in events if faults(each, "event")] == []
    assert [(it["kind"], it["cause"]) for it in events] == [
        ("synced", None),
        ("added", "registered"),
        ("updated", "updated"),
        ("removed", "deregistered"),
        ("added", "registered"),
    ]


def test_the_log(at_a: Agent, ask: Ask) -> None:
    """Each line of the log matches the schema."""
    with started("monitor", "--level", "debug", "-o", "jsonl", "--socket", at_a.socket) as monitor:

        def has_printed() -> bool:  # it shows only what is logged once it has connected
            ask("register", "logged", "--static")
            ask("deregister", "logged")
            return bool(select.select([monitor.stdout], [], [], 0.05)[0])

        wait_until(has_printed)
        assert faults(json.loads(line(monitor)), "log-line") == []


def test_leave(agent: Agent, ask: Ask) -> None:
    """The output names the node that left."""
    answer = ask("leave", "-o", "json", "--socket", agent.socket)

    assert answer.code == 0
    assert faults(answer.json, "left") == []
    assert agent.process is not None
    assert agent.process.wait() == 0


@pytest.mark.parametrize("chosen", ["json", "jsonl"])
@pytest.mark.parametrize(("asked", "code"), ERRORS, ids=[it[0] for it in ERRORS])
def test_an_error_is_what_was_promised(
    asked: str, code: int, chosen: str, at_a: Agent, ask: Ask
) -> None:
    """An error is one JSON value on stderr with the exit code, or one line of text."""
    answer = ask(*asked.split(), "-o", chosen)

    assert (answer.code, answer.out) == (code, "")
    assert faults(json.loads(answer.err), "error") == []
    assert answer.error["code"] == code
    assert code in documented(asked)
    told = ask(*asked.split())
    assert told.code == code
    assert told.err.startswith("discoctl: ")
    assert len(told.err.splitlines()) == (3 if "-f" in asked else 1)


@pytest.mark.parametrize("name", dict.fromkeys(it.command for it in OUTPUTS))
def test_a_schema_is_printed_whole(name: str, ask: Ask) -> None:
    """It needs no other file, and permits the fields of later versions."""
    answer = ask("schema", name)
    references = re.findall(r'"\$ref": "(.*?)"', answer.out)

    Draft202012Validator.check_schema(answer.json)
    assert references
    assert {it.split("/")[2] for it in references} == set(answer.json["$defs"])
    assert all(it.startswith("#/$defs/") for it in references)
    assert '"additionalProperties": false' not in answer.out
    assert all(
        it["title"].isidentifier() and it["description"] for it in answer.json["$defs"].values()
    )


def test_an_unknown_output(ask: Ask) -> None:
    """The error names the command that lists all."""
    assert ask("schema", "dev").code == 2
    assert "`discoctl schema` lists all" in ask("schema", "dev").err


def test_the_page_of_outputs(ask: Ask) -> None:
    """The page of the manual explains each field of the main outputs, in plain words."""
    text = ask("manual", "outputs").out

    assert "| `port` | integer or null | port to connect to;" in text
    assert "| `state` | `passing`, `warning`, `critical`," in text


def test_every_command_has_its_schema() -> None:
    """Each command has an output in the cases above."""
    covered = {asked.split()[0] for asked, *_ in CASES} | {"monitor", "leave", "forget"}

    assert set(COMMANDS) - WITHOUT_JSON.keys() == covered

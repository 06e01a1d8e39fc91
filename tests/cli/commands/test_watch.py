"""`watch` and `wait` of a real agent: events, tokens, commands, restarts of the agent."""

import itertools
import json
import os
import signal
import sys
import time
from pathlib import Path
from typing import Any

import pytest

from discoagent.api.token import TEXT_CHARACTERS
from discoagent.cli.commands.watch import Backlog, Hook, TokenFile
from discoagent.client import Disco
from discoagent.errors import TimeoutExpired
from discoagent.model.check import Check
from tests.cli.agents import Agent, Pair
from tests.cli.ctl import ANSWER_SECONDS, Ask, line, remark, started

pytestmark = pytest.mark.thorough


def kinds(events: list[Any]) -> list[tuple[str, str | None]]:
    """Return kind and instance of each event."""
    return [(it["kind"], ((it["instance"] or it["before"]) or {}).get("id")) for it in events]


def test_count_0_is_the_present(disco: Disco, ask: Ask) -> None:
    """The current instances are `added` in the order of lists, followed by `synced`."""
    disco.register("web", id="w", static=True)
    disco.register("db", id="d", static=True)

    assert kinds(ask("watch", "--count", "0").lines) == [
        *(("added", "d"), ("added", "w"), ("synced", None)),
    ]
    assert kinds(ask("watch", "web", "--count", "0").lines) == [("added", "w"), ("synced", None)]
    assert kinds(ask("watch", "nope", "--count", "0").lines) == [("synced", None)]
    assert ask("watch", "web", "--count", "0", "-o", "table").out.splitlines()[0].split()[1:] == [
        *("added", "web/w@a", "127.0.0.1", "passing"),
    ]
    assert ask("watch", "web", "--count", "0", "-o", "name").out == "web/w@a\n"
    assert ask("watch", "--count", "0", "-q") == (0, "", "")


@pytest.mark.quick
def test_only_the_usable_ones(a: Agent, disco: Disco, ask: Ask) -> None:
    """An instance that clients cannot connect to any more is `removed`, with the true cause."""
    disco.register("web", id="w", port=1, static=True)
    disco.register("web", id="no-port", static=True)
    disco.register("web", id="never", port=2, static=True, check=Check.ttl("1h"))
    with started("watch", "web", "--usable", "--count", "2", "--socket", a.socket) as watch:
        assert kinds([json.loads(line(watch)) for _ in range(2)]) == [
            *(("added", "w"), ("synced", None)),
        ]
        disco.maint("w", reason="disk")
        disco.ttl("never", "pass")
        events = [json.loads(line(watch)) for _ in range(2)]
        assert watch.wait(ANSWER_SECONDS) == 0

    assert [(*kinds([it])[0], it["cause"]) for it in events] == [
        *(("removed", "w", "maint"), ("added", "never", "check")),
    ]
    assert ask("watch", "--usable", "-f", "port > 2", "--count", "0", "-o", "name").out == ""
    assert ask("watch", "--usable", "-f", "port >", "--count", "0").code == 2
    assert ask("watch", "--usable", "--topic", "t").code == 2


def test_count_is_of_what_follows(a: Agent, disco: Disco) -> None:
    """Each event is printed immediately with its cause; the command ends after N."""
    disco.register("db", id="d", static=True)
    with started("watch", "--count", "3", "--socket", a.socket) as watch:
        assert json.loads(line(watch))["kind"] == "added"
        assert json.loads(line(watch))["kind"] == "synced"
        web = disco.register("web", id="w", port=1, static=True)
        added = json.loads(line(watch))
        web.update(port=2)
        updated = json.loads(line(watch))
        web.close()
        removed = json.loads(line(watch))

        assert watch.wait(ANSWER_SECONDS) == 0
    assert (added["cause"], added["instance"]["port"]) == ("registered", 1)
    assert (updated["before"]["port"], updated["instance"]["port"]) == (1, 2)
    assert (removed["cause"], removed["before"]["port"]) == ("deregistered", 2)
    assert removed["actor"]["pid"] == os.getpid()
    assert set(added) == {
        *("kind", "at", "instance", "before", "cause", "actor", "token", "node"),
    }


@pytest.mark.usefixtures("present_in_time")
def test_timeout_bounds_a_watch(disco: Disco, ask: Ask, monkeypatch: pytest.MonkeyPatch) -> None:
    """The exit code is 124 after `--timeout`; the variable is for single answers only."""
    monkeypatch.setenv("DISCO_TIMEOUT", "100ms")
    disco.register("web", static=True)

    answer = ask("watch", "--timeout", "300ms")
    assert answer.code == 124
    assert kinds(answer.lines) == [("added", "web"), ("synced", None)]
    assert ask("wait", "nope", "--timeout", "300ms").code == 124


def test_an_interrupt_is_130(a: Agent, disco: Disco) -> None:
    """The exit code is 130, without an error message."""
    with started("watch", "--socket", a.socket) as watch:
        assert json.loads(line(watch))["kind"] == "synced"
        watch.send_signal(signal.SIGINT)
        _, err = watch.communicate(timeout=ANSWER_SECONDS)

    assert (watch.returncode, err) == (130, "")


def test_a_watch_ends_when_its_reader_went_away(a: Agent, disco: Disco) -> None:
    """Immediately, although there may be no further event, and without an error message."""
    with started("watch", "--socket", a.socket) as watch:
        assert json.loads(line(watch))["kind"] == "synced"
        assert watch.stdout is not None
        watch.stdout.close()

        assert watch.wait(ANSWER_SECONDS) == 141
        assert remark(watch) == ""


@pytest.mark.quick
def test_a_restart_of_the_agent_does_not_end_watch(agent: Agent, own_disco: Disco) -> None:
    """The restart is reported on stderr; only real changes are events."""
    web = own_disco.register("web", port=1)
    with started("watch", "--count", "1", "--socket", agent.socket) as watch:
        assert kinds([json.loads(line(watch)) for _ in range(2)]) == [
            *(("added", web.instance.id), ("synced", None)),
        ]
        agent.stop()
        assert remark(watch) == "discoctl: the agent went away; waiting for it"
        agent.start()
        assert remark(watch) == "discoctl: the agent is back"
        own_disco.register("db", id="d", static=True)

        assert kinds([json.loads(line(watch))]) == [("added", "d")]
        assert watch.wait(ANSWER_SECONDS) == 0


def test_wait(a: Agent, disco: Disco, ask: Ask) -> None:
    """The command ends once N instances are usable; it prints them only with -o."""
    disco.register("web", id="w1", static=True)

    assert ask("wait", "web") == (0, "", "")
    assert ask("wait", "web", "-o", "name").out == "web/w1@a\n"
    with started("wait", "web", "--count", "2", "-o", "jsonl", "--socket", a.socket) as wait:
        disco.register("web", id="w2", static=True)
        out, _ = wait.communicate(timeout=ANSWER_SECONDS)
    assert wait.returncode == 0
    assert [json.loads(each)["id"] for each in out.splitlines()] == ["w1", "w2"]


def test_a_timeout_names_what_was_wanted(disco: Disco, ask: Ask) -> None:
    """Otherwise `1 of 1 instances are usable` reads as a success."""
    disco.register("web", id="w1", static=True)

    for option, wanted in (("--count=3", "3 usable instances"), ("--gone", "all to be gone")):
        ran = ask("wait", "web", option, "--timeout", "200ms")
        assert ran.code == 124
        assert ran.err.endswith(f", while waiting for {wanted}\n")
    with pytest.raises(TimeoutExpired, match=r"while waiting for 3 usable instances$"):
        disco.wait("web", 3, timeout=0.2)


def test_a_repeated_option_is_reported(disco: Disco, ask: Ask) -> None:
    disco.register("web", id="w1", tags=["x", "y"], static=True)
    remark = "discoctl: --node is given more than once: only the last value counts\n"

    assert ask("wait", "web", "--node", "b", "--node=a") == (0, "", remark)
    assert ask("wait", "web", "--node", "b", "--node", "a", "-q") == (0, "", "")
    assert "--filter is given" in ask("list", "-f", 'id == "a"', "--filter", 'id == "w1"').err
    for words in (("--tag", "x", "--tag", "y"), ("-o", "json", "-o", "name"), ("--all", "--all")):
        assert ask("list", *words).err == ""
    assert "more than once" not in ask("watch", "web", "--count=0", "--", "true", "--count=1").err


def test_wait_gone(a: Agent, disco: Disco, ask: Ask) -> None:
    """The command ends when the last instance is removed, or immediately."""
    assert ask("wait", "web", "--gone") == (0, "", "")
    web = disco.register("web", id="w", static=True)
    with started("wait", "web", "--gone", "--socket", a.socket) as wait:
        web.close()

        assert wait.wait(ANSWER_SECONDS) == 0


def test_wait_for_one_node(pair: Pair, disco: Disco, ask: Ask) -> None:
    """The instances of other nodes neither end the wait nor prolong it."""
    disco.register("web", id="w0", static=True)
    on_b = ("wait", "web", "--node", "b")
    with Disco(pair[1].socket, timeout=ANSWER_SECONDS) as other:
        other.register("web", id="w1")
        assert ask(*on_b, "-o", "name").out == "web/w1@b\n"
        with started(*on_b, "--count", "2", "-o", "name") as wait:
            other.register("web", id="w2")
            assert wait.communicate(timeout=ANSWER_SECONDS)[0] == "web/w1@b\nweb/w2@b\n"
    assert ask(*on_b, "--gone") == (0, "", "")
    assert "there is no node b.example;" in ask("wait", "web", "--node", "b.example", "--gone").err
    assert ask("wait", "web", "--node", "", "--gone").code == 2


def test_wait_for_tags(a: Agent, disco: Disco, ask: Ask) -> None:
    """Only instances with all the tags count, for as long as they have them."""
    disco.register("web", id="w1", tags=["blue", "v2"], static=True)
    disco.register("web", id="w2", tags=["green"], static=True)
    green = ("wait", "web", "--tag", "green", "--tag", "v2")

    assert ask(*green, "--gone") == (0, "", "")
    with started(*green, "-o", "name", "--socket", a.socket) as wait:
        disco.update("w2", tag="v2")
        assert wait.communicate(timeout=ANSWER_SECONDS)[0] == "web/w2@a\n"
    assert [it.id for it in disco.wait("web", tag="blue")] == ["w1"]
    assert ask("wait", "web", "--tag", "").code == 2


@pytest.mark.usefixtures("disco", "answers_in_time", "present_in_time")
def test_a_wait_that_times_out_names_its_tags(ask: Ask) -> None:
    answer = ask("wait", "web", "--tag", "green", "--tag", "v2", "--timeout", "200ms")

    assert "web with the tags green, v2: no instances;" in answer.err


def others_asked(disco: Disco, requests: int) -> None:
    """Wait until the agent got this number of requests from other clients."""
    deadline = time.monotonic() + ANSWER_SECONDS
    before = disco.status()["counters"]["local.requests"]
    for own in itertools.count(1):
        if disco.status()["counters"]["local.requests"] >= before + own + requests:
            return
        assert time.monotonic() < deadline


def test_a_restart_of_the_agent_does_not_end_wait(agent: Agent, own_disco: Disco) -> None:
    """The instance may be registered after the restart."""
    with started("wait", "web", "--socket", agent.socket) as wait:
        others_asked(own_disco, 2)  # the handshake, and the watch
        agent.stop(signal.SIGKILL)
        assert remark(wait) == "discoctl: the agent went away; waiting for it"
        agent.start()
        own_disco.register("web", static=True)

        assert wait.wait(ANSWER_SECONDS) == 0


def test_resolve_waits_for_the_first(a: Agent, disco: Disco) -> None:
    """Only an instance with a port and the tag ends the wait."""
    disco.register("db", id="portless", tags=["v1"], static=True)
    disco.register("db", id="untagged", port=1, static=True)
    with started("resolve", "db", "--tag", "v1", "--wait", "1m", "--socket", a.socket) as resolve:
        others_asked(disco, 2)
        disco.register("db", port=5432, tags=["v1"], static=True)

        assert line(resolve) == "127.0.0.1:5432"
        assert resolve.wait(ANSWER_SECONDS) == 0


NOTING = """
import json, os, sys
events = [json.loads(line) for line in sys.stdin]
with open(sys.argv[1], "a") as notes:
    json.dump([os.environ["DISCO_TOKEN"], events], notes)
    notes.write("\\n")
print("noted", flush=True)
sys.exit(any(it["instance"] and it["instance"]["id"] == "bad" for it in events))
"""


def test_from_a_token(disco: Disco, ask: Ask) -> None:
    """The missed changes are printed with their causes, followed by `synced`."""
    web = disco.register("web", id="w", port=1, static=True)
    present = ask("watch", "--count", "0").lines
    token = present[-1]["token"]
    web.update(port=2)
    disco.register("db", id="d", static=True)
    web.close()

    missed = ask("watch", "--count", "0", "--from", token).lines

    assert kinds(missed) == [("updated", "w"), ("added", "d"), ("removed", "w"), ("synced", None)]
    assert [it["cause"] for it in missed] == ["updated", "registered", "deregistered", None]
    assert missed[0]["before"]["port"] == 1
    assert all(TEXT_CHARACTERS.issuperset(it["token"]) for it in (*present, *missed))
    later = ask("watch", "db", "--count", "0", "--from", missed[0]["token"]).lines
    assert kinds(later) == [("added", "d"), ("synced", None)]
    assert kinds(ask("watch", "--count", "0", "--from", missed[-1]["token"]).lines) == [
        ("synced", None)
    ]


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_from_a_token_over_a_restart(
    agent: Agent, own_disco: Disco, ask: Ask, number: signal.Signals
) -> None:
    """No event is repeated, and there is no `reset`."""
    own_disco.register("web", id="w", static=True)
    with started("watch", "--count", "1", "--socket", agent.socket) as watch:
        assert kinds([json.loads(line(watch)) for _ in range(2)])[-1] == ("synced", None)
        web = own_disco.register("web", id="x", static=True)
        token = json.loads(line(watch))["token"]
    web.update(port=7)
    agent.stop(number)
    agent.start()
    own_disco.register("web", id="y", static=True)

    missed = ask("watch", "--count", "0", "--from", token).lines

    if number == signal.SIGTERM:
        assert kinds(missed) == [("updated", "x"), ("added", "y"), ("synced", None)]
    else:  # the log may lack the last moments
        assert kinds(missed)[-2:] == [("added", "y"), ("synced", None)]


@pytest.mark.parametrize("text", ["x", "1.AAAA", "1."])
def test_an_invalid_token_is_refused(disco: Disco, ask: Ask, text: str) -> None:
    assert ask("watch", "--from", text).code == 2


def test_a_token_of_another_cluster_resets_all(disco: Disco, ask: Ask) -> None:
    disco.register("web", id="w", static=True)

    events = ask("watch", "--count", "0", "--from", "9.of-a-later-version").lines

    assert kinds(events) == [("reset", None), ("added", "w"), ("synced", None)]
    assert events[0]["node"] is None


def test_save_token_follows_no_link(tmp_path: Path) -> None:
    """`watch` does not write through a link, not even for its temporary file."""
    precious = tmp_path / "precious"
    precious.write_text("all of it")
    for name in ("at", f".at.{os.getpid()}"):
        (tmp_path / name).symlink_to(precious)
    TokenFile(str(tmp_path / "at")).save("token")

    assert precious.read_text() == "all of it"
    assert (tmp_path / "at").read_text() == "token\n"


def test_save_token(disco: Disco, ask: Ask, a: Agent, tmp_path: Path) -> None:
    """The file has the token of the last printed event, from which a watch can continue."""
    file = tmp_path / "at"
    with started("watch", "--save-token", str(file), "--socket", a.socket) as watch:
        assert kinds([json.loads(line(watch))]) == [("synced", None)]
        disco.register("web", id="w", static=True)
        assert kinds([json.loads(line(watch))]) == [("added", "w")]
        disco.register("web", id="x", static=True)
        last = json.loads(line(watch))  # so the one before was saved
    assert file.read_text().strip() != ""
    # It was killed, perhaps in the midst of saving: beside the file may be what was to replace it.
    assert {it.name for it in tmp_path.iterdir() if not it.name.startswith(".at.")} == {"at"}
    disco.register("web", id="y", static=True)

    arguments = ("--from", file.read_text().strip(), "--save-token", str(file))
    missed = kinds(ask("watch", "--count", "0", *arguments).lines)

    assert missed in (
        [("added", "y"), ("synced", None)],
        [("added", "x"), ("added", "y"), ("synced", None)],
    )
    assert file.read_text() != f"{last['token']}\n"
    assert kinds(ask("watch", "--count", "0", "--from", file.read_text().strip()).lines) == [
        ("synced", None)
    ]


def test_a_token_file_that_cannot_be_written(disco: Disco, ask: Ask, tmp_path: Path) -> None:
    """The command is refused before it prints anything."""
    for path in (tmp_path, tmp_path / "missing" / "at"):
        answer = ask("watch", "--count", "0", "--save-token", str(path))
        assert (answer.code, answer.out) == (2, "")


def notes(path: Path) -> list[tuple[str, list[tuple[str, str | None]]]]:
    """Return the token and the events of each run of CMD."""
    runs = [json.loads(line) for line in path.read_text().splitlines()]
    return [(token, kinds(events)) for token, events in runs]


def test_a_command(a: Agent, disco: Disco, tmp_path: Path) -> None:
    """CMD runs once after `synced`, then for new events; those of a failed run come again."""
    noted, file = tmp_path / "notes", tmp_path / "at"
    disco.register("web", id="w", static=True)
    arguments = ("--count", "3", "--save-token", str(file), "--socket", a.socket)
    command = ("--", sys.executable, "-c", NOTING, str(noted))
    with started("watch", *arguments, *command) as watch:
        assert line(watch) == "noted"
        assert notes(noted) == [(notes(noted)[0][0], [("added", "w"), ("synced", None)])]
        disco.register("web", id="x", static=True)
        assert line(watch) == "noted"
        disco.register("web", id="bad", static=True)
        assert "failed: exit:1" in remark(watch)
        saved = file.read_text()
        disco.register("web", id="y", static=True)

        assert watch.wait(ANSWER_SECONDS) == 0
    runs = notes(noted)
    assert [events for _, events in runs][1:] == [
        [("added", it) for it in run.split()] for run in ("x", "bad", "bad y")
    ]
    assert saved == file.read_text() == f"{runs[1][0]}\n"


def test_without_a_token_file_no_event_comes_again(a: Agent, disco: Disco, tmp_path: Path) -> None:
    disco.register("web", id="bad", static=True)
    command = ("--", sys.executable, "-c", NOTING, str(tmp_path / "notes"))
    with started("watch", "--socket", a.socket, *command) as watch:
        assert line(watch) == "noted"
        disco.register("web", id="y", static=True)
        assert line(watch) == "noted"

    assert notes(tmp_path / "notes")[1][1] == [("added", "y")]


@pytest.mark.parametrize(
    ("fails_if", "events_max", "handled"),
    [
        ('mkdir "$0.once"', 9, ["bad", "x", "y", "z"]),
        ("""echo "$events" | grep -q '"bad"'""", 9, ["x", "y", "z"]),
        ("""echo "$events" | grep -q '"bad"'""", 1, ["x", "y", "z"]),
    ],
    ids=["once", "always", "too many"],
)
def test_only_events_that_keep_failing_are_given_up(
    *,
    disco: Disco,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    fails_if: str,
    events_max: int,
    handled: list[str],
) -> None:
    monkeypatch.setattr("discoagent.cli.commands.watch.FAILED_EVENTS_MAX", events_max)
    noted, file = tmp_path / "notes", tmp_path / "at"
    script = f'events=$(cat); ! {fails_if} && echo "$events" >> "$0"'
    hook = Hook(("sh", "-c", script, str(noted)), quiet=False)
    backlog = Backlog(hook, TokenFile(str(file)), quiet=False)
    is_saved = []
    with disco.watch("web") as watch:
        assert next(watch).kind == "synced"
        for name in ("bad", "x", "y", "z"):
            disco.register("web", id=name, static=True)
            backlog.run([event := next(watch)])
            is_saved.append(file.exists() and file.read_text() == f"{event.token}\n")

    assert [json.loads(it)["instance"]["id"] for it in noted.read_text().splitlines()] == handled
    assert is_saved == [False, "bad" in handled or events_max == 1, True, True]
    assert capsys.readouterr().err.count("giving up 1 events") == ("bad" not in handled)


def test_an_empty_token_starts_with_the_present(disco: Disco, ask: Ask) -> None:
    disco.register("web", id="w", static=True)

    assert kinds(ask("watch", "--count", "0", "--from", "").lines) == [
        ("added", "w"),
        ("synced", None),
    ]


def test_a_command_that_is_slow_gets_all_that_came(a: Agent, disco: Disco, tmp_path: Path) -> None:
    """Events that arrive while CMD runs wait for the next run."""
    fifo, noted = tmp_path / "fifo", tmp_path / "notes"
    import os

    os.mkfifo(fifo)
    script = 'echo begun; read -r _ < "$0"; exec "$@"'
    command = (script, str(fifo), sys.executable, "-c", NOTING, str(noted))
    with started("watch", "--socket", a.socket, "--", "sh", "-c", *command) as watch:
        assert line(watch) == "begun"
        for number in range(20):
            disco.register("web", id=f"w{number:02}", static=True)
        fifo.write_text("go\n")
        assert [line(watch), line(watch)] == ["noted", "begun"]
        fifo.write_text("go\n")
        assert line(watch) == "noted"
    assert [events for _, events in notes(noted)] == [
        [("synced", None)],
        [("added", f"w{number:02}") for number in range(20)],
    ]


def test_a_command_that_is_none(disco: Disco, ask: Ask) -> None:
    assert ask("watch", "--").code == 2
    answer = ask("watch", "--count", "0", "--", "/no/such/command")
    assert answer.code == 0
    assert "command not found" in answer.err


def test_a_command_that_does_not_read(disco: Disco, ask: Ask) -> None:
    """CMD may ignore its stdin, which has more than a pipe holds."""
    for number in range(25):
        disco.register("web", id=f"w{number}", meta=dict.fromkeys("abc", "v" * 900), static=True)

    assert ask("watch", "--count", "0", "--", "true").code == 0

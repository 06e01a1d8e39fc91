"""`register update renew deregister ttl maint drain` of a real agent."""

import os
import re
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from discoagent.api.rules import NAMES_MAX
from discoagent.client import Disco, Spec
from tests.agent.harness import start_agent
from tests.agent.local_world import a_process
from tests.cli.agents import Pair
from tests.cli.ctl import ANSWER_SECONDS, Ask, ctl
from tests.waiting import wait_until

pytestmark = pytest.mark.usefixtures("disco")


@pytest.fixture
def process() -> Iterator[int]:
    """Run a process to register."""
    with subprocess.Popen(["sleep", "1000"]) as running:
        yield running.pid
        running.kill()


def test_a_process(process: int, ask: Ask) -> None:
    """The name is printed, and the instance is bound to the process."""
    answer = ask(
        "register", "web", "--port", "8080", "--tag", "v2", "--tag", "v2", "--pid", process
    )
    found = ask("get", "web-8080", "-o", "json").json

    assert answer == (0, "web/web-8080@a\n", "")
    assert found["lifetime"] == {"kind": "process", "pid": process}
    assert found["owner"]["pid"] == process
    assert (found["port"], found["tags"]) == (8080, ["v2"])


def test_a_registration_waits_for_the_agent_in_the_background(process, tmp_path):
    """The command returns at once. Its child ends after the registration, or with its process."""

    def register(name, pid):
        argv = [sys.executable, "-m", "discoagent.cli", "--socket", tmp_path / "a.sock", "register"]
        argv += [name, "--pid", str(pid), "--wait-for-agent"]
        return subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)

    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as brief:
        given_up, waiting = register("brief", brief.pid), register("web", process)
        assert (given_up.wait(), waiting.wait(), waiting.stdout.read()) == (0, 0, "")
    assert "waiting for the agent in the background" in given_up.communicate()[1]
    with register("late", brief.pid) as late:
        assert (late.wait(), "is not running" in late.stderr.read()) == (1, True)

    with start_agent(tmp_path) as agent, Disco(agent.socket, timeout=ANSWER_SECONDS) as disco:
        waiting.communicate()
        assert [(it.service, it.owner.pid) for it in disco.list()] == [("web", process)]
        assert register("db", process).communicate() == (f"db/db-{process}@a\n", "")


def test_ids_without_a_port(process: int, ask: Ask) -> None:
    """The default id has the pid of the owner; leases and static instances have the name."""
    assert ask("register", "web", "--pid", process).out == f"web/web-{process}@a\n"
    assert ask("register", "job", "--ttl", "1h").out == "job/job@a\n"
    assert ask("register", "db", "--static").out == "db/db@a\n"
    assert ask("register", "db", "--static", "--id", "x").out == "db/x@a\n"


def test_a_lease_continues_after_its_command(ask: Ask) -> None:
    """A lease does not end with `register`; `renew` prints the instance, or exits with 1."""
    answer = ctl("register", "job", "--ttl", "1h", "-o", "json", env=dict(os.environ))

    assert answer.json["lifetime"] == {"kind": "lease", "ttl_ms": 3_600_000}
    assert ask("renew", "job").out == "job/job@a\n"
    assert ask("renew", "job", "-o", "json").json["id"] == "job"
    assert ask("renew", "nope").code == 1


def test_a_lease_ends(disco: Disco, ask: Ask) -> None:
    """A lease that is not renewed expires."""
    with disco.watch("job", timeout=30) as watch:
        assert next(watch).kind == "synced"
        ask("register", "job", "--ttl", "200ms")

        assert [next(watch).cause, next(watch).cause] == ["registered", "lease-expired"]


def test_every_flag(ask: Ask) -> None:
    """`k=v` is split at the first `=`, and commas have no meaning."""
    found = ask(
        *(
            "register",
            "db",
            "--static",
            "--address",
            "db.internal",
            "--port",
            "5432",
            "--id",
            "main",
        ),
        *("--tag", "a,b", "--tag", "c", "--meta", "zone=a", "--meta", "note=x=y,z", "-o", "json"),
    ).json

    assert (found["address"], found["port"], found["id"]) == ("db.internal", 5432, "main")
    assert found["tags"] == ["a,b", "c"]
    assert found["meta"] == {"zone": "a", "note": "x=y,z"}


def test_update(ask: Ask) -> None:
    """Only the given fields change, and the new instance is printed."""
    ask("register", "db", "--static", "--port", "1", "--tag", "v1", "--tag", "x", "--meta", "k=v")
    answer = ask(
        *("update", "db-1", "--port", "2", "--tag", "v2", "--untag", "v1"),
        *("--set", "zone=a", "--unset", "k", "--address", "10.0.0.9", "-o", "json"),
    )

    assert answer.code == 0
    assert (answer.json["id"], answer.json["port"]) == ("db-1", 2)
    assert (answer.json["tags"], answer.json["meta"]) == (["x", "v2"], {"zone": "a"})
    assert answer.json["address"] == "10.0.0.9"
    assert ask("update", "db-1", "--tag", "v3").out == "db/db-1@a\n"
    assert ask("update", "nope", "--tag", "v3").code == 1


def test_deregister(ask: Ask) -> None:
    """The removed instance is printed; the second time the exit code is 1."""
    ask("register", "db", "--static", "--port", "1")

    assert ask("deregister", "db-1", "-o", "json").json["port"] == 1
    assert ask("deregister", "db-1").code == 1
    assert ask("list", "db").code == 1


def test_another_node_s_instance_is_refused(pair: Pair, disco: Disco, ask: Ask) -> None:
    """The exit code is 4, and the error names the node of the instance."""
    with (
        Disco(pair[1].socket, timeout=ANSWER_SECONDS) as at_b,
        disco.watch("far", timeout=30) as watch,
    ):
        far = at_b.register("far", id="far", static=True)
        while next(watch).kind != "added":
            pass
        for command in (["update", "--tag", "x"], ["renew"], ["deregister"]):
            answer = ask(*command, "far/far@b")

            assert answer.code == 4
            assert "node b" in answer.err or "on b" in answer.err
        assert disco.get("far").tags == ()
        far.close()


def test_the_id_of_a_running_owner_is_taken(process: int, ask: Ask) -> None:
    """The exit code is 6 and the error names the owner; `--replace` takes the id over."""
    mine = str(os.getpid())
    ask("register", "web", "--port", "80", "--pid", process)
    taken = ask("register", "web", "--port", "80", "--pid", mine, "-o", "json")

    assert (taken.code, taken.error["kind"]) == (6, "conflict")
    assert str(process) in taken.error["message"]
    assert ask("register", "web", "--port", "80", "--static").code == 6
    assert ask("register", "web", "--port", "80", "--pid", mine, "--replace").code == 0
    assert ask("get", "web-80", "-o", "json").json["owner"]["pid"] == os.getpid()


def test_a_process_that_is_not_running(ask: Ask) -> None:
    """The exit code is 1, and nothing is registered."""
    with subprocess.Popen(["true"]) as ended:
        pass

    assert ask("register", "web", "--port", "80", "--pid", ended.pid).code == 1
    assert ask("list", "web").code == 1


@pytest.mark.parametrize(
    ("args", "field"),
    [
        (["register", "a/b", "--static"], "service"),
        (["register", "x" * 129, "--static"], "service"),
        (["register", "web", "--static", "--id", "a@b"], "id"),
        (["register", "web", "--static", "--tag", ""], "tags"),
        (["register", "web", "--static", "--tag", "a\nb"], "tags"),
        (["register", "web", "--static", "--tag", "x" * 16_385], "tags"),
        (["register", "web", "--static", "--tag", "\udcff"], "tags"),  # no UTF-8
        (["register", "web", "--static", "--meta", "a b=c"], "meta"),
        (["register", "web", "--static", "--meta", f"a={'x' * 1025}"], "meta"),
        (["register", "web", "--static", "--address", "[::1]"], "address"),
        (["register", "web", "--static", "--address", "10.0.0.256"], "address"),
        (["register", "web", "--ttl", "1ms"], "lifetime"),
        (["update", "x/y/z", "--port", "1"], "id"),
        (["deregister", "a b"], "id"),
        (["list", "a b"], "services"),
        (["list", "--node", "a b"], "node"),
        (["watch", "a b", "--count", "0"], "services"),
        (["wait", "a b"], "services"),
    ],
    ids=lambda value: " ".join(value)[:50] if isinstance(value, list) else "",
)
def test_a_broken_rule_is_2_and_names_its_field(args: list[str], field: str, ask: Ask) -> None:
    """The error names the field and its limit, and nothing changes."""
    answer = ask(*args, "-o", "json")

    assert (answer.code, answer.out) == (2, "")
    assert answer.error["field"] == field
    assert field in answer.error["message"]
    assert ask("list", "--node", "a").code == 1


def test_checks(disco: Disco, ask: Ask) -> None:
    """Checks are registered, shown with their last results, replaced and removed."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = str(listener.getsockname()[1])
        options = ",interval=200ms,timeout=5s"
        flags = ["--check", f"tcp{options}", "--check", f"exec:echo well{options}"]
        where = ["--address", "127.0.0.1", "--port", port, "--id", "w"]
        assert ask("register", "web", "--static", *where, *flags) == (0, "web/w@a\n", "")
        wait_until(lambda: disco.list("web"))
        found = ask("get", "w", "-o", "json").json["checks"]
        shown = ask("get", "w").out

    assert [(it["kind"], it["state"], it["output"]) for it in found] == [
        ("tcp", "passing", "connected"),
        ("exec", "passing", "well"),
    ]
    assert "Check: tcp every 200ms: passing (" in shown
    assert "Check: exec:echo well every 200ms: passing (" in shown
    assert ask("update", "w", "--check", "ttl:1h", "-o", "json").json["state"] == "pending"
    assert ask("update", "w", "--no-check", "-o", "json").json["state"] == "passing"


def test_why_it_is_pending(disco: Disco, ask: Ask) -> None:
    """`get` shows the failures of a check that never passed; the instance stays `pending`."""
    ask(
        "register",
        "web",
        "--static",
        "--id",
        "w",
        "--check",
        "exec:sh -c 'echo no; exit 2',interval=100ms,timeout=30s,fall=1",
    )
    wait_until(lambda: disco.get("w").checks[0]["failures"] > 1)
    found = disco.get("w")
    shown = ask("get", "w").out

    assert found.state == "pending"
    assert "Check: exec:sh -c 'echo no; exit 2' every 100ms: pending (" in shown
    assert " times in a row: exit code 2: no" in shown


@pytest.mark.parametrize(
    "check", ["ping", "tcp:x", "http:y", "exec:", "ttl:never", "tcp,interval=1ms", "http:/,ris=1"]
)
def test_a_check_that_is_none(check: str, ask: Ask) -> None:
    """The exit code is 2, and no agent is asked."""
    answer = ask(
        "register", "web", "--static", "--check", check, "--socket", "/nobody", "-o", "json"
    )

    assert answer.code == 2
    assert answer.error["field"] == "check"


def test_check_and_no_check(ask: Ask) -> None:
    """The two options exclude each other."""
    assert ask("update", "web", "--check", "tcp", "--no-check").code == 2


def test_ttl(ask: Ask) -> None:
    """`pass`, `warn` and `fail` set the state; `get` shows the note."""
    ask("register", "job", "--static", "--check", "ttl:1h")
    words = {"pass": "passing", "warn": "warning", "fail": "critical"}
    for word, state in words.items():
        assert ask("ttl", word, "job", "-o", "json").json["state"] == state
    assert ask("ttl", "fail", "job", "--note", "disk full") == (0, "job/job@a\n", "")
    assert ask("get", "job", "-o", "json").json["checks"][0]["output"] == "disk full"
    ask("register", "plain", "--static")
    assert ask("ttl", "pass", "plain").code == 2
    assert ask("ttl", "pass", "nobody").code == 1
    assert ask("ttl", "well", "job").code == 2


def test_maint(ask: Ask) -> None:
    """`maint` works for one instance and for all."""
    ask("register", "web", "--static", "--port", "1")
    ask("register", "db", "--static", "--port", "2")
    assert ask("maint", "on", "web-1", "--reason", "new disk", "--for", "1h").out == "web/web-1@a\n"
    found = ask("get", "web-1", "-o", "json").json
    assert (found["state"], found["maint"]["reason"]) == ("maint", "new disk")
    assert found["reason"] == "maint: new disk"
    assert re.search(r"State: maint \(new disk, until .*\d\d:\d\d\)\n", ask("get", "web-1").out)
    assert re.search(r"  maint: new disk, until \S+Z\n", ask("list", "--all", "--utc").out)
    assert ask("list", "-o", "name").out == "db/db-2@a\n"
    assert [it["state"] for it in ask("maint", "on", "-o", "json").json] == ["maint", "maint"]
    assert ask("maint", "off").out == "db/db-2@a\nweb/web-1@a\n"
    assert ask("maint", "off", "web-1", "-o", "json").json["state"] == "passing"
    assert ask("maint", "off", "--reason", "x").code == 2
    assert ask("maint", "on", "nobody").code == 1


def test_maint_off_names_the_ids_that_stay_out(ask: Ask) -> None:
    ask("register", "db", "--static")
    with a_process() as process:
        ask("register", "job", "--id", "gone", "--pid", str(process.pid))
        for name in ("db", "gone"):
            assert ask("maint", "on", name).err == ""
    wait_until(lambda: not ask("list", "job", "--all", "-o", "name").out)
    ask("maint", "on")

    assert "still in maintenance: db/db, job/gone (no instance now);" in ask("maint", "off").err
    for name in ("db", "gone"):
        ask("maint", "off", name)
    assert ask("maint", "off").err == ""


def test_maint_on_says_that_an_id_with_a_pid_does_not_last(ask: Ask) -> None:
    with Disco(timeout=ANSWER_SECONDS) as disco, disco.register("worker"):
        said = ask("maint", "on", "worker").err
        ask("maint", "off", "worker")

    assert "--id, or use `discoctl traffic pause worker`" in said


def test_drain(pair: Pair, ask: Ask) -> None:
    """--dry-run prints the remaining instances; only instances of this node are drained."""
    with Disco(pair[1].socket, timeout=ANSWER_SECONDS) as there:
        there.register("web", id="b", port=1)
        ask("register", "web", "--static", "--id", "w1", "--port", "1")
        ask("register", "web", "--static", "--id", "w2", "--port", "2")
        ask("register", "db", "--static", "--port", "2")
        wait_until(lambda: ask("list", "web", "-o", "name").out.count("\n") == 3)

        planned = ask("drain", "--dry-run")
        assert (planned.code, planned.out) == (1, "db 1 -> 0: last instance\nweb 3 -> 1\n")
        assert ask("drain", "w1", "--dry-run") == (0, "web 3 -> 2\n", "")
        assert ask("drain", "w1", "--dry-run", "-o", "json").json == [
            {"service": "web", "before": 3, "after": 2, "last": False}
        ]
        assert ask("drain", "web/b", "--dry-run").code == 4
        assert ask("drain", "web/b").code == 4
        drained = ask("drain", "--wait", "--timeout", "10s", "-o", "json")
        assert drained.code == 0
        assert [(it["id"], it["state"]) for it in drained.json] == [
            ("db-2", "draining"),
            ("w1", "draining"),
            ("w2", "draining"),
        ]
        assert [it.id for it in there.list()] == ["b"]
        assert ask("drain", "--dry-run").code == 0  # nothing is usable here any more


def test_more_services_are_drained_than_one_question_may_name(tmp_path: Path, ask: Ask) -> None:
    with start_agent(tmp_path) as agent, Disco(agent.socket, timeout=ANSWER_SECONDS) as disco:
        disco.register_many([Spec(f"s{number}", static=True) for number in range(NAMES_MAX + 1)])
        planned = ask("drain", "--dry-run", "--socket", agent.socket)

        assert planned.code == 1
        assert planned.out.count(" 1 -> 0: last instance\n") == NAMES_MAX + 1


def test_a_drain_that_outlasts_a_leave_is_named_and_undone(tmp_path, ask):
    def drains(agent):
        found = ask("doctor", "--socket", agent.socket, "-o", "json").json
        return [(it["state"], it["text"]) for it in found if it["subject"] == "draining"]

    with start_agent(tmp_path) as agent:
        for name in ("db", "web"):
            ask("register", name, "--static", "--socket", agent.socket)
        ask("drain", "--socket", agent.socket)
        assert drains(agent) == []
        ask("leave", "--socket", agent.socket)
        assert agent.code() == 0
    with start_agent(tmp_path) as agent:
        since = "draining since before the agent started"
        assert drains(agent) == [("warning", f"{since}: db/db, web/web")]
        assert ask("drain", "--undo", "db", "--socket", agent.socket) == (0, "db/db@a\n", "")
        assert drains(agent) == [("warning", f"{since}: web/web")]
        undone = ask("drain", "--undo", "--wait", "--socket", agent.socket, "-o", "json")
        assert [it["state"] for it in undone.json] == ["passing"] * 2
        assert drains(agent) == []


def test_nothing_to_drain(ask: Ask) -> None:
    """Without instances the command succeeds."""
    assert ask("drain", "-o", "json") == (0, "[]\n", "")
    assert ask("drain", "--dry-run").code == 0

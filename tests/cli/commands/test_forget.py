"""`forget --unless-listed` with real agents and commands. `test_inventory.py` has its rules."""

import sys

import pytest

from discoagent.cli.commands import inventory
from discoagent.system.proc import start_of
from tests.agent.harness import STEADY, Cluster
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough


@pytest.fixture(scope="module")
def cluster():
    with Cluster("a", "b", settings=STEADY) as made:
        yield made


@pytest.fixture
def forget(ask, cluster):
    """Run the command on `a`, after `c` has left."""
    with cluster["a"].raw() as a:
        if "c" not in a.states():
            with cluster.start("c").raw() as c:
                wait_until(lambda: a.states().get("c") == "alive")
                c.ask("leave")
            cluster["c"].wait()
            wait_until(lambda: a.states()["c"] == "left")

    return lambda *words: ask("--socket", cluster["a"].socket, "forget", *words)


def knows_c(agent):
    with agent.raw() as raw:
        return "c" in raw.states()


@pytest.mark.parametrize(
    ("command", "cause"),
    [
        (["sh", "-c", "echo a b; exit 3"], "exit code 3"),
        (["sh", "-c", "echo a b; kill -9 $$"], "signal 9"),
        (["/nonexistent/list"], "cannot be started"),
        (["yes", "a b"], "more than 4 MiB"),
        (["true"], "omits the alive a,b"),
        (["echo", '["a", "b"]'], "omits the alive a,b"),
        (["printf", r"a \033[2J\377 $(echo b)"], "omits the alive b"),
    ],
)
def test_an_unsound_listing_changes_nothing(forget, cluster, command, cause):
    answer = forget("--unless-listed", "-o", "json", "--", *command)

    assert (answer.code, answer.out, answer.error["kind"]) == (1, "", "listing")
    assert cause in answer.error["message"]
    assert knows_c(cluster["a"])


@pytest.mark.parametrize("output", ["", "exec >&-;"], ids=["open", "closed"])
def test_a_slow_command_is_killed_with_its_children(forget, monkeypatch, tmp_path, output):
    monkeypatch.setattr(inventory, "LISTING_SECONDS", 1.0)
    pid = tmp_path / "pid"
    script = f'echo a b; {output} sleep 1000 & echo $! > "$0"; wait'

    answer = forget("--unless-listed", "--", "sh", "-c", script, pid)

    assert (answer.code, "has not ended within 1 s" in answer.err) == (1, True)
    wait_until(lambda: not pid.exists() or start_of(int(pid.read_text() or 0)) is None)


@pytest.mark.quick
def test_a_dry_run_and_then_the_real_one(forget, cluster):
    listing = ("--", sys.executable, "-c", "print('A.example', 'b', 'x.' * 1_000_000)")

    dry = forget("--unless-listed", "--dry-run", *listing)
    assert (dry.code, dry.out) == (0, "c would be forgotten; its last state was left\n")
    done = forget("--unless-listed", "-o", "json", *listing)
    assert (done.code, done.json) == (0, [{"node": "c", "state": "left"}])

    wait_until(lambda: not knows_c(cluster["b"]))
    assert forget("--unless-listed", "-o", "json", "--", "false").json == []


def test_an_agent_without_a_peer_exits_with_5(ask, agent):
    assert ask("forget", "--unless-listed", "--", "true").code == 5


@pytest.mark.parametrize(
    "line", ["", "--unless-listed", "--unless-listed c -- true", "c --dry-run", "c -- true"]
)
def test_invalid_command_lines(ask, line):
    assert ask("forget", *line.split()).code == 2

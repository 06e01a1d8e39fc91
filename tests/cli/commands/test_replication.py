"""`register --wait-seen` and `converged`, with three real agents."""

import itertools
import os
import signal
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import pytest

from discoagent.client import Disco, Spec, calls
from tests.agent.harness import AgentProcess, Cluster, scratch_directory, start_agent
from tests.agent.restarting import NO_CLIENT_AWAITED
from tests.cli.ctl import ANSWER_SECONDS, Answer, Ask, line, started, with_enough_time
from tests.waiting import DEADLINE, wait_until

# A node that is down is not asked, so a suspended one must not get there.
NEVER_DOWN = {"timing.down_after": "10m", "timing.restart_grace": "20m"}


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """Run three agents; `a` can be made to lose the messages that it sends."""
    # Otherwise each settles 3 s after its start, which is a change that a test may count.
    with Cluster("b", "c", settings=NO_CLIENT_AWAITED | NEVER_DOWN) as running:
        running.start("a", program="tests.cli.withholding")
        running.wait_acquainted()
        yield running


@pytest.fixture(autouse=True)
def at_a(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> Iterator[Disco]:
    """Make agent `a` the default of all commands."""
    monkeypatch.setenv("DISCO_SOCKET", cluster["a"].socket)
    with Disco(cluster["a"].socket, timeout=ANSWER_SECONDS) as disco:
        yield disco


@contextmanager
def stopped(agent: AgentProcess) -> Iterator[None]:
    """Suspend an agent meanwhile; its host still accepts connections."""
    os.kill(agent.pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(agent.pid, signal.SIGCONT)


@contextmanager
def losing(agent: AgentProcess) -> Iterator[None]:
    """Drop all messages of an agent meanwhile."""
    agent.process.send_signal(signal.SIGUSR1)
    agent.logged("losing")
    try:
        yield
    finally:
        agent.process.send_signal(signal.SIGUSR2)


@pytest.fixture
def converged_waits_long(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let `converged` give the nodes half of `--timeout`, however long that is."""
    monkeypatch.setattr(calls, "CONVERGE_SECONDS", DEADLINE)


def one_is_silent(converged: Answer) -> bool:
    return "silent" in converged.out


def all_are_silent(converged: Answer) -> bool:
    return converged.out.count("silent") == 2


def test_all_nodes_confirm(ask: Ask) -> None:
    """The output has the time of each node, and the slowest."""
    answer = ask("register", "web", "--static", "--wait-seen", "all", "-o", "json")
    found = answer.json

    assert (answer.code, answer.err) == (0, "")
    assert set(found) == {"instance", "seen", "missing", "slowest", "alone"}
    assert found["instance"]["id"] == "web"
    assert [it["node"] for it in found["seen"]] == ["b", "c"]
    assert found["missing"] == []
    assert found["slowest"] == max(found["seen"], key=lambda it: it["ms"])
    assert ask("register", "web", "--static", "--wait-seen", "2") == (0, "web/web@a\n", "")
    assert ask("register", "web", "--static", "--wait-seen", "1", "-o", "name").out == "web/web@a\n"


def test_more_than_there_are_is_5_at_once(ask: Ask) -> None:
    """The command does not wait for nodes that do not exist; the registration stays."""
    answer = ask("register", "many", "--static", "--wait-seen", "3", "-o", "json")

    assert (answer.code, answer.json["seen"], answer.json["missing"]) == (5, [], ["b", "c"])
    assert answer.json["slowest"] is None
    assert "there are only 2 other nodes, not 3" in answer.err
    assert ask("get", "many").code == 0


@pytest.mark.usefixtures("converged_waits_long")
def test_a_stopped_node_is_missing(cluster: Cluster, at_a: Disco, ask: Ask) -> None:
    """The exit code is 5 after --timeout, and the suspended node is missing; N may leave it out."""
    with stopped(cluster["c"]):
        register = ("register", "s", "--static", "-o", "json", "--wait-seen")
        answer = with_enough_time(
            ask, *register, "all", "--timeout", is_late=lambda it: "b" in it.json["missing"]
        )
        one = ask(*register, "1")
        table = with_enough_time(ask, "converged", "--timeout", is_late=all_are_silent)
        silent = with_enough_time(ask, "converged", "-ojson", "--timeout", is_late=all_are_silent)
        waited = ask("converged", "--wait", "100ms", "-o", "json")
        late = ask("converged", "--wait", "1h", "--timeout", "100ms")

    assert (answer.code, answer.json["missing"]) == (5, ["c"])
    assert [it["node"] for it in answer.json["seen"]] == ["b"]
    assert answer.err == (
        "discoctl: s/s@a is registered, but only 1 of 2 other nodes confirmed it; missing: c\n"
    )
    assert ask("get", "s").code == 0
    assert (one.code, one.json["missing"]) == (0, ["c"])
    assert (silent.code, silent.json) == (
        5,
        {
            "converged": False,
            "alone": None,
            "nodes": [
                {"node": "b", "state": "same", "missing": {}},
                {"node": "c", "state": "silent", "missing": {}},
            ],
        },
    )
    assert [row.split() for row in table.out.splitlines()[1:]] == [
        *(["b", "same"], ["c", "silent"]),
    ]
    assert (waited.code, late.code, late.out) == (5, 124, "")
    assert at_a.converged(wait=ANSWER_SECONDS)["converged"]


def test_converged_names_the_nodes_that_are_down(ask: Ask) -> None:
    """During a split they are the other side. The exit code is that of the nodes that it asked."""
    with Cluster("a", "b", settings={"timing.restart_grace": "0s"}) as pair:
        converged = ("converged", "--socket", pair["a"].socket)
        assert ask(*converged).err == ""
        pair["b"].stop()
        with pair["a"].raw() as asker:
            wait_until(lambda: asker.states()["b"] == "down")
        ran = ask(*converged)

    assert ran.code == 0
    assert "discoctl: not asked, because they are down: b\n" in ran.err


def test_a_suspended_node_is_waited_for(cluster: Cluster) -> None:
    """Without --timeout there is no limit."""
    words = ("register", "late", "--static", "--wait-seen", "all", "-o", "jsonl")
    with ExitStack() as stack, Disco(cluster["b"].socket, timeout=ANSWER_SECONDS) as b:
        with stopped(cluster["c"]):
            process = stack.enter_context(started(*words, "--socket", cluster["a"].socket))
            wait_until(lambda: b.list("late"))
            assert process.poll() is None
        assert '"missing": []' in line(process)
        assert process.wait(ANSWER_SECONDS) == 0


@pytest.mark.usefixtures("converged_waits_long")
def test_nodes_that_are_behind(cluster: Cluster, at_a: Disco, ask: Ask) -> None:
    """The exit code is 1, with the number of missing changes by node."""
    assert at_a.converged(wait=ANSWER_SECONDS)["converged"]
    with losing(cluster["a"]):
        at_a.register("lost", id="1", static=True)
        at_a.register("lost", id="2", static=True)
        behind = with_enough_time(ask, "converged", "-ojson", "--timeout", is_late=one_is_silent)
        table = with_enough_time(ask, "converged", "--wait", is_late=one_is_silent)
        nobody = with_enough_time(ask, "register", "lost", "--static", "--wait-seen=1", "--timeout")

    assert (behind.code, behind.json["converged"]) == (1, False)
    assert behind.json["nodes"] == [
        {"node": node, "state": "behind", "missing": {"a": 2}} for node in ("b", "c")
    ]
    assert table.code == 1
    assert table.out.splitlines()[1].split()[:2] == ["b", "behind"]
    assert (nobody.code, nobody.err.rpartition("; ")[2]) == (
        5,
        "missing: b, c\n",
    )
    assert ask("converged", "--wait", f"{ANSWER_SECONDS}s").code == 0


@pytest.mark.parametrize(
    ("words", "asked", "rate"),
    [
        (("converged", "--wait", f"{ANSWER_SECONDS}s"), 5, 1),
        pytest.param(("converged", "--wait", "1s"), 100, 500, marks=pytest.mark.soak),
    ],
)
def test_converged_while_changes_go_on(
    cluster: Cluster, ask: Ask, words: tuple[str, ...], asked: int, rate: int
) -> None:
    """Only changes before the question count. The soak variant needs an answer within a second."""
    over = threading.Event()
    changes = itertools.count()

    def change() -> None:
        with Disco(cluster["b"].socket, timeout=DEADLINE) as disco:
            while not over.wait(0.01):
                numbers = [next(changes) for _ in range(10)]
                disco.register_many(
                    [Spec("busy", id=str(n % 10), static=True, meta={"n": str(n)}) for n in numbers]
                )

    thread = threading.Thread(target=change)
    thread.start()
    try:
        with Disco(cluster["a"].socket, timeout=DEADLINE) as disco:
            wait_until(lambda: disco.list("busy"))
        began, first = time.monotonic(), next(changes)
        codes = [ask(*words).code for _ in range(asked)]
        made = (next(changes) - first) / (time.monotonic() - began)
    finally:
        over.set()
        thread.join()

    assert codes == [0] * asked
    assert made >= rate


def test_alone(ask: Ask) -> None:
    """Without other nodes both commands succeed immediately."""
    with scratch_directory() as directory, start_agent(directory) as agent:
        where = ("--socket", agent.socket)
        found = ask("converged", "-o", "json", *where)
        seen = ask("register", "web", "--static", "--wait-seen", "all", "-o", "json", *where)

        assert (found.code, found.json) == (0, {"converged": True, "nodes": [], "alone": None})
        assert (seen.code, seen.json["seen"], seen.json["slowest"]) == (0, [], None)
        assert ask("register", "web", "--static", "--wait-seen", "1", *where).code == 5
        assert ask("converged", *where).err == "discoctl: no other nodes\n"


def test_from_python(at_a: Disco) -> None:
    """The client library returns the same data."""
    web = at_a.register("py", port=1, wait_seen="all", wait_timeout=ANSWER_SECONDS)
    assert web.seen is not None
    assert (len(web.seen["seen"]), web.seen["missing"]) == (2, [])
    assert at_a.register("py", port=2).seen is None
    assert at_a.wait_seen(3)["missing"] == ["b", "c"]

"""`members status join leave forget ping converged`: the agent and its peers."""

import math
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from discoagent.client import Disco
from tests.cli.agents import Agent, Pair
from tests.cli.contract import faults
from tests.cli.ctl import ANSWER_SECONDS, Ask
from tests.cli.stubs import unready
from tests.client.stub import Reply, Stub
from tests.waiting import wait_until


def test_members(pair: Pair, disco: Disco, ask: Ask) -> None:
    """Both agents list both nodes."""
    a, b = pair
    disco.register("web", static=True)
    with Disco(b.socket, timeout=ANSWER_SECONDS) as at_b:
        wait_until(lambda: [it.instances for it in at_b.members()] == [1, 0])
    for agent in pair:
        found = ask("members", "-o", "json", "--socket", agent.socket).json

        assert [(it["node"], it["address"], it["state"]) for it in found] == [
            ("a", a.endpoint, "alive"),
            ("b", b.endpoint, "alive"),
        ]
        assert [it["instances"] for it in found] == [1, 0]
        assert set(found[0]) == {
            *("node", "incarnation", "address", "state", "instances"),
            *("heard_ms", "rtt_ms", "version", "labels", "key", "quarantined", "checks", "maint"),
            *("gateway", "paused"),
        }
    assert ask("members", "--socket", a.socket).out.splitlines()[1].split()[:3] == [
        *("a", "alive", a.endpoint),
    ]


def test_status(disco: Disco, ask: Ask) -> None:
    """The status has all fields of the contract, also as text."""
    found = ask("status", "-o", "json").json

    assert set(found) >= {
        *("node", "incarnation", "cluster", "version", "wire", "ready", "alone", "isolated"),
        *("bind", "advertise", "socket", "pid", "uptime_ms", "secure", "members", "instances"),
    }
    assert (found["node"], found["cluster"], found["ready"]) == ("a", "cli", True)
    assert (found["members"], found["instances"]) == ({"alive": 2}, {"local": 0, "total": 0})
    assert ask("status").out.startswith(f"● a - discoagent {found['version']}, cluster cli\n")
    assert " Timing: heartbeat_interval 1s, suspect_after 30s, " in ask("status").out
    assert ask("status", "-o", "name").out == "a\n"
    assert ask("status", "--wait-ready").code == 0
    assert ask("status", "--wait-ready", "1s", "-o", "json").json["ready"] is True


def test_ping_and_version(disco: Disco, ask: Ask) -> None:
    """`ping` measures the answer, and `version` has the version of the agent."""
    found = ask("ping", "-o", "json").json

    assert found["node"] == "a"
    assert 0 < found["ms"] < math.inf
    assert ask("ping").out.startswith("a answers in ")
    assert ask("version", "-o", "json").json["agent"] == ask("status", "-o", "json").json["version"]


def test_join(pair: Pair, disco: Disco, ask: Ask, unused_port: int) -> None:
    """The exit code is 0 if all addresses were reached, 5 for some, 1 for none."""
    _, b = pair
    unused = f"127.0.0.1:{unused_port}"
    some = ask("join", b.endpoint, unused, "-o", "json")

    assert ask("join", b.endpoint).code == 0
    assert some.code == 5
    assert [(it["address"], it["ok"]) for it in some.json] == [(b.endpoint, True), (unused, False)]
    assert some.json[0]["error"] is None
    assert unused in some.json[1]["error"]
    assert set(some.json[0]) == {"address", "ok", "error"}
    assert ask("join", unused).code == 1
    assert ask("join", "nonsense").code == 2


def test_join_of_another_cluster_is_refused(agent: Agent, tmp_path: Path, ask: Ask) -> None:
    """The exit code is 4, and the cluster gets no new member."""
    with Agent("z", tmp_path, cluster="other") as stranger:
        stranger.start()
        answer = ask("join", stranger.endpoint, "-o", "json")

        assert (answer.code, answer.json[0]["ok"]) == (4, False)
        assert "other" in answer.json[0]["error"]
        assert [it["node"] for it in ask("members", "-o", "json").json] == [agent.node]


def test_waiting_for_ready(stub_socket: str, ask: Ask) -> None:
    """The exit code is 1 with the status after the option's time, and 124 after `--timeout`."""
    with Stub(stub_socket, unready):
        late = ask("status", "--wait-ready", "50ms", "-o", "json")
        shown = ask("status", "--wait-ready", "50ms", "--timeout", "1h")

        assert (late.code, late.json["ready"]) == (1, False)
        assert "State: not ready (insecure: no cluster key)" in shown.out
        for args in (["--wait-ready"], ["--wait-ready", "1h"]):
            answer = ask("status", *args, "--timeout", "50ms")
            assert (answer.code, answer.out) == (124, "")


def forgets(operation: str, number: int, arguments: dict[str, Any]) -> Iterable[Reply]:
    """Forget all nodes but b, which is alive."""
    if operation == "forget" and arguments["node"] != "b":
        return [(number, 0, {"node": arguments["node"], "state": "restarting"})]
    body = {"code": 4, "kind": "refused", "message": "node b is alive", "field": "node"}
    return [(number, 1, body)]


def test_forget(stub_socket: str, ask: Ask) -> None:
    """The exit code is 0 with the former state, and 4 if the node is alive."""
    with Stub(stub_socket, forgets):
        answer = ask("forget", "c")
        assert (answer.code, answer.out) == (0, "c is forgotten; its last state was restarting\n")
        answer = ask("forget", "c", "-o", "json")
        assert answer.json == {"node": "c", "state": "restarting"}
        assert faults(answer.json, "forgotten") == []
        answer = ask("forget", "b")
        assert (answer.code, answer.out, answer.err) == (4, "", "discoctl: node b is alive\n")


def test_leave(agent: Agent, ask: Ask) -> None:
    """The agent stops."""
    answer = ask("leave")

    assert answer == (0, "a has left\n", "")
    assert agent.process is not None
    assert agent.process.wait() == 0
    assert ask("ping").code == 3

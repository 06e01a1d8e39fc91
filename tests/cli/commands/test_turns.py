"""`maint on --wait-turn` and `traffic end-turn`, with real agents."""

import socket
from contextlib import ExitStack

import pytest

from discoagent import Disco, TimeoutExpired
from tests.agent.harness import STEADY, Cluster
from tests.cli.ctl import ARGV, ctl
from tests.processes import Running
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

WAIT = ("maint", "on", "--wait-turn")
QUICK = "--settle=0s"


@pytest.fixture
def cluster():
    """Three hosts, each with an instance of `shop`."""
    with Cluster("a", "b", "c", settings=STEADY) as made:
        for agent in made.agents.values():
            with agent.raw() as raw:
                raw.register("shop", id="shop", lifetime=["static"])
        for agent in made.agents.values():
            with Disco(agent.socket, timeout=DEADLINE) as disco:
                disco.wait("shop", 3, timeout=DEADLINE)
        yield made


def on(agent, *words):
    return ctl("--socket", agent.socket, *words)


def test_hosts_that_start_together_take_their_turns(cluster):
    with ExitStack() as stack:
        disco = stack.enter_context(Disco(cluster["a"].socket, timeout=DEADLINE))
        waiting = {
            node: stack.enter_context(
                Running([*ARGV, "--socket", it.socket, *WAIT, "--reason=os", QUICK])
            )
            for node, it in cluster.agents.items()
        }
        while waiting:
            (node,) = wait_until(lambda: [n for n in waiting if waiting[n].process.poll() == 0])
            waiting.pop(node).line("^this node is in maintenance$")
            for other in waiting.values():
                other.line(rf"waiting: {node} has a turn \(os\)$")
            assert sorted(it.node for it in disco.list("shop")) == sorted({*"abc"} - {node})
            with cluster[node].raw() as raw:
                raw.ask("maint", on=False)


def test_a_wait_continues_over_a_restart_of_the_agent_and_ends_with_end_turn(cluster):
    assert [it["state"] for it in on(cluster["a"], *WAIT, "-o", "json").json] == ["maint"]
    assert "turn  --node a" in on(cluster["c"], "traffic", "list").out
    assert 'discoagent_turn_age_seconds{holder="a"}' in on(cluster["c"], "metrics").out
    with Running([*ARGV, "--socket", cluster["b"].socket, *WAIT]) as waiting:
        waiting.line("waiting: a has a turn")
        cluster["b"].stop()
        cluster.start("b")

        assert on(cluster["c"], "traffic", "end-turn", "--node", "a").out == "ended the turn of a\n"

        assert waiting.code() == 0


def test_the_exit_codes(cluster):
    late = on(cluster["a"], *WAIT, "--keep", "shop=3", "--timeout", "2s")
    assert late.code == 124
    assert "shop needs 3, and would keep 2 (see --keep); timed out" in late.err
    assert on(cluster["a"], *WAIT, "--keep", "shpo=2").code == 1
    with cluster["a"].raw() as raw:
        raw.register("db", port=5432, lifetime=["static"])
    assert on(cluster["a"], *WAIT, "--until-boot").code == 2
    assert on(cluster["a"], "traffic", "list", "-o", "json").json["rules"] == []


def test_a_real_port_must_listen_again(cluster):
    with Disco(cluster["a"].socket, timeout=DEADLINE) as disco, socket.socket() as reserved:
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        reserved.bind(("127.0.0.1", 0))
        address = reserved.getsockname()
        disco.register("db", address=address[0], port=address[1], static=True, hold=False)
        with socket.create_server(address, reuse_port=True):
            assert disco.wait_turn(keep={"db": 0}, settle=0) == []
        disco.maint(None, on=False)
        cluster["a"].logged("turn: waiting for db")
        with Disco(cluster["b"].socket, timeout=DEADLINE) as other:
            with pytest.raises(TimeoutExpired, match="a has a turn"):
                other.wait_turn(timeout=0)

            reserved.listen()

            assert other.wait_turn(timeout=DEADLINE) == []

"""The queries say so if the agent has not reached its cluster."""

import pytest

from discoagent import Disco
from discoagent.errors import AgentUnavailable, TimeoutExpired
from tests.agent.harness import Cluster, scratch_directory
from tests.cli.agents import Agent
from tests.ports import free_address

REMARK = "the agent is alone"
CODES = {
    "list": 0,
    "list web": 1,
    "list web -o json": 1,
    "services": 0,
    "get web": 1,
    "resolve web": 1,
    "resolve web --wait 100ms": 1,
    "wait web --gone": 0,
    "presence room": 1,
}


@pytest.fixture(scope="module")
def alone():
    with scratch_directory() as directory, Agent("a", directory) as agent:
        agent.start(free_address())
        yield "--socket", agent.socket


@pytest.fixture(scope="module")
def joined():
    """Not the shared pair, which may hold the instances of other tests."""
    with Cluster("a", "b") as cluster:
        yield "--socket", cluster["a"].socket


@pytest.mark.parametrize(("line", "code"), CODES.items())
def test_only_the_remark_differs_from_an_agent_with_peers(ask, alone, joined, line, code):
    answer, usual = ask(*alone, *line.split()), ask(*joined, *line.split())

    (remark,) = (it for it in answer.err.splitlines(keepends=True) if REMARK in it)
    assert "`discoctl doctor`" in remark
    assert (answer.code, answer.out, answer.err.replace(remark, "")) == (code, usual.out, usual.err)
    assert ask(*alone, "-q", *line.split()).err == ""


def test_a_wait_for_other_nodes_says_that_there_are_none(ask, alone):
    lines = ("converged", "register db --static --wait-seen all", "drain db --wait")
    answers = [ask(*alone, *line.split()) for line in lines]
    ask(*alone, "deregister", "db")

    assert [(it.code, it.err.count(REMARK)) for it in answers] == [(0, 1)] * len(lines)


def test_an_agent_with_nobody_to_join_has_no_remark(ask, agent):
    assert [line for line in CODES if REMARK in ask(*line.split()).err] == []


@pytest.mark.parametrize("error", [AgentUnavailable, TimeoutExpired])
def test_a_failed_status_does_not_change_the_result(ask, alone, monkeypatch, error):
    def fail(_):
        raise error("no status")

    monkeypatch.setattr(Disco, "status", fail)

    assert {line: ask(*alone, *line.split()).code for line in CODES} == CODES

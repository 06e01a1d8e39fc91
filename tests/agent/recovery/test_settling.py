"""The end of an agent that has not settled."""

from tests.agent.harness import Cluster


def test_an_agent_that_has_left_does_not_settle():
    with Cluster() as cluster:
        agent = cluster.start("a", program="tests.agent.programs.slow_leave")
        with agent.raw() as asker:
            asker.ask("leave")

        assert agent.wait() == 0
        assert not [line for line in agent.lines if "error during shutdown" in line]

"""A peer reports a higher incarnation that is active at the agent's own endpoint."""

from functools import partial

from discoagent.agent.supervisor import RIVALS_MAX
from discoagent.core.entry import ReplicaId
from discoagent.core.messages import MemberReport, Notice, Standing
from discoagent.mesh.sockets import routing_id
from tests.agent.harness import AgentProcess, scratch_directory, start_agent
from tests.agent.insider import Insider
from tests.waiting import wait_until


def report_rivals(agent: AgentProcess) -> None:
    """Report one to each incarnation, once more than the agent tolerates in a row."""

    def began(times: int) -> bool:
        return sum(line.startswith("ready ") for line in agent.lines) > times

    def rose(times: int) -> bool:
        return sum("a higher incarnation" in line for line in agent.lines) > times

    with Insider(agent, None) as peer:
        peer.clock = 0
        for times in range(RIVALS_MAX + 1):
            peer.until(partial(began, times))
            peer.connect(routing_id(peer.id) + b"%d" % times)
            peer.join()
            rival = ReplicaId("a", agent.status()["incarnation"] + 1)
            peer.send(Notice(MemberReport(rival, agent.bind, 1, Standing.ALIVE, 0, beat=1)))
            wait_until(partial(rose, times))


def test_a_rival_that_outbids_each_incarnation() -> None:
    """Two agents have one name and one address. They must not outbid each other forever."""
    with scratch_directory() as directory, start_agent(directory) as agent:
        report_rivals(agent)

        assert agent.wait() == 6
        assert agent.logged("advertises the same address")


def test_reports_that_are_far_apart() -> None:
    """Each restore of a fresh snapshot causes one. They do not add up over the months."""
    program = "tests.agent.programs.forgets_rivals"
    with scratch_directory() as directory, start_agent(directory, program=program) as agent:
        report_rivals(agent)

        assert agent.stop() == 0

"""A peer reports a higher incarnation at the agent's own endpoint."""

import re
from functools import partial

from discoagent.agent.supervisor import RIVALS_MAX
from discoagent.core.entry import ReplicaId
from discoagent.core.messages import MemberReport, Notice, Standing
from discoagent.mesh.sockets import routing_id
from tests.agent.harness import AgentProcess, scratch_directory, start_agent
from tests.agent.insider import ANY_USER, Insider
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
    with scratch_directory() as directory, start_agent(directory, settings=ANY_USER) as agent:
        report_rivals(agent)

        assert agent.wait() == 6
        assert agent.logged("advertises the same address")


def test_reports_that_are_far_apart() -> None:
    """Each restore of a fresh snapshot causes one. They do not add up over the months."""
    constants = {"agent.supervisor.RISES_SECONDS": 0.0}  # as if each incarnation had run long
    with (
        scratch_directory() as directory,
        start_agent(directory, settings=ANY_USER, constants=constants) as agent,
    ):
        report_rivals(agent)

        assert agent.stop() == 0


def test_an_incarnation_that_its_first_welcome_ends_is_not_ready() -> None:
    """Otherwise systemd would start the units after it just as its socket is closed."""
    with scratch_directory() as directory, start_agent(directory) as former:
        later = ReplicaId("a", former.status()["incarnation"] + 10**9)
        former.stop()
        with Insider(former, None) as peer:
            peer.clock = 0
            peer.told = (MemberReport(later, former.bind, 0, Standing.SUSPECT, 60_000),)
            program = "tests.agent.programs.prompt_turns"
            with start_agent(
                directory, bind=former.bind, join=[peer.endpoint], program=program, ready=False
            ) as agent:
                peer.until(lambda: any(line.startswith("ready ") for line in agent.lines))

    steps = re.findall(
        r"(?m)x: unknown -> alive|a higher incarnation|^ready", "\n".join(agent.lines)
    )
    assert steps == ["x: unknown -> alive", "a higher incarnation", "x: unknown -> alive", "ready"]

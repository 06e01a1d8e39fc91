"""What the queries and `doctor` say on a host that has lost all its peers."""

import pytest

from tests.agent.harness import Cluster
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

REMARK = "all other nodes are down, or this host is cut off"
NO_GRACE = {"timing.restart_grace": "0s"}
READY = ("ok", "a answers and is ready", "")


def readiness(agent):
    with agent.raw() as raw:
        return next(tuple(it[1:]) for it in raw.ask("examine")["diagnoses"] if it[0] == "ready")


def wait_for_members(agent, **members):
    wait_until(lambda: agent.status()["members"] == members)


@pytest.mark.release_only
def test_they_suspect_this_host_until_an_operator_forgets_the_peers(ask):
    with Cluster(*"abc", settings=NO_GRACE) as cluster:
        agent = cluster["a"]

        def queries(*flags):
            return [ask("--socket", agent.socket, *flags, it, "db") for it in ("resolve", "list")]

        cluster["b"].stop()
        wait_for_members(agent, alive=2, down=1)
        usual = queries()
        assert not any(REMARK in it.err for it in usual)
        assert readiness(agent) == READY

        cluster["c"].stop()
        wait_for_members(agent, alive=1, down=2)
        for answer, before in zip(queries(), usual, strict=True):
            assert (answer.code, answer.out) == (before.code, before.out)
            assert REMARK in answer.err
        assert [it.err for it in queries("-q")] == ["", ""]
        state, text, advice = readiness(agent)
        assert (state, "cut off" in text, "firewall" in advice) == ("warning", True, True)
        assert (agent.status()["ready"], agent.status()["alone"]) == (True, False)

        assert ask("--socket", agent.socket, "forget", "b").code == 0
        assert readiness(agent)[0] == "ok"  # one dead peer is no reason to suspect this host
        assert ask("--socket", agent.socket, "forget", "c").code == 0
        assert [it.err for it in queries()] == [it.err for it in usual]
        assert readiness(agent) == READY


@pytest.mark.release_only
def test_doctor_names_the_stored_peers_after_forget_after(ask):
    timing = {"heartbeat_interval": 200, "suspect_after": 1000, "down_after": 2200}
    timing |= {"forget_after": 2500, "settle_after": 200}
    settings = NO_GRACE | {f"timing.{name}": f"{ms}ms" for name, ms in timing.items()}
    with Cluster(*"abc", settings=settings) as cluster:
        cluster["b"].stop()
        assert ask("--socket", cluster["c"].socket, "leave").code == 0
        wait_for_members(cluster["a"], alive=1)

        text = "a answers and is ready, but reaches no peer; its last peers were b"
        assert readiness(cluster["a"]) == ("ok", text, "")

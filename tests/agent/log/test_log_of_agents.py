"""The log of real agents: one line an event, none of them a secret, and no flood."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
import zmq

from discoagent.agent.log.effects import REMEDIES
from discoagent.client import Disco
from tests.agent.harness import DAEMON, AgentProcess, Raw, scratch_directory, start_agent
from tests.processes import isolated
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

SECRET = "only-for-friends"
FRAMES = 1_500


@pytest.fixture
def talkative() -> Iterator[AgentProcess]:
    """An agent that logs all that there is, as JSON."""
    flags = ["--log-format", "json", "--log-level", "debug"]
    with scratch_directory() as directory, start_agent(directory, arguments=flags) as agent:
        yield agent


def said(agent: AgentProcess) -> list[dict[str, Any]]:
    """Return the records that an agent has logged, which are JSON, each in a line."""
    return [json.loads(line) for line in agent.lines if line]


def endpoint(agent: AgentProcess) -> str:
    """Return where an agent listens that logs JSON."""
    return str(agent.status()["bind"])


@contextmanager
def shouting(endpoint: str, frame: bytes, times: int) -> Iterator[None]:
    """Send a frame to an agent's ROUTER again and again. Stay connected, so the user is known."""
    with zmq.Context() as context, context.socket(zmq.DEALER) as dealer:
        dealer.set_hwm(0)
        dealer.linger = 0
        dealer.connect(f"tcp://{endpoint}")
        for _ in range(times):
            dealer.send(frame)
        yield


def test_each_line_is_one_record(talkative: AgentProcess) -> None:
    """For peers that come and go, refusals, and invalid messages with line breaks in them."""
    agent = talkative
    here = endpoint(agent)
    with scratch_directory() as directory:
        with start_agent(directory, "b", join=[here]) as b:
            b.stop()
        with start_agent(directory, "x", join=[here], cluster="other"):
            agent.logged(REMEDIES["cluster"])
        with shouting(here, b"\n\n", 1):
            agent.logged("dropped a message")
    agent.stop()
    records = said(agent)

    assert all({"at", "level", "message"} <= record.keys() for record in records)
    assert {record["level"] for record in records} >= {"debug", "info", "warning"}
    (known,) = [it for it in records if it["message"] == "node b: unknown -> alive"]
    assert (known["level"], known["peer"], known["state"]) == ("info", "b", "alive")
    first, refused = [it for it in records if it["message"].startswith("refused x")]
    assert "harmless unless it goes on trying" in first["message"]
    assert (refused["level"], refused["peer"]) == ("warning", "x")


def test_no_meta_value_is_logged(talkative: AgentProcess) -> None:
    """Not even at level debug: metas of instances and of presences are private."""
    agent = talkative
    with Disco(agent.socket) as disco:
        web = disco.register("web", port=80, meta={"pass": SECRET})
        web.update(meta={"pass": f"{SECRET} again"})
        disco.track("room", "alice", {"pass": SECRET})
        assert SECRET in disco.list("web")[0].meta["pass"]
    with scratch_directory() as directory, start_agent(directory, "b", join=[endpoint(agent)]) as b:
        agent.logged("> Welcome")
        b.stop()
    agent.stop()

    assert any(it["level"] == "debug" for it in said(agent))
    assert not any(SECRET in line for line in agent.lines)


def test_a_peer_that_misbehaves_cannot_flood_it() -> None:
    """The first message is logged, and `doctor` warns; a counter has the full number."""
    with scratch_directory() as directory, start_agent(directory) as agent:

        def dropped() -> int:
            counters = agent.status()["counters"]
            return sum(n for name, n in counters.items() if name.startswith("mesh.router."))

        with shouting(agent.bind, b"", FRAMES):
            wait_until(lambda: dropped() >= FRAMES)
        ((subject, state, text, _),) = agent.findings()
        agent.stop()
        lines = [line for line in agent.lines if "dropped a message" in line]

        assert (subject, state) == ("mesh", "warning")
        assert len(lines) == 1
        assert f"warning: {text}; " in lines[0]


def test_text_on_a_terminal() -> None:
    """Also for a child of a systemd service whose stderr is elsewhere."""
    controller, terminal = os.openpty()
    with scratch_directory() as directory:
        argv = [sys.executable, "-m", DAEMON, *isolated("--bind", "127.0.0.1:0")]
        argv += ["--socket", str(directory / "s"), "--state-dir", str(directory / "state")]
        environ = {**os.environ, "JOURNAL_STREAM": "1:1"}
        with subprocess.Popen(argv, stderr=terminal, env=environ) as process:
            os.close(terminal)
            with os.fdopen(controller, encoding="utf-8") as lines:
                ready = next(line for line in lines if line.startswith("ready "))
                process.kill()
        assert f"socket={directory / 's'} " in ready


def test_a_log_that_is_not_read() -> None:
    """The agent drops lines, and serves its clients all the same; later it reports the gap."""
    with scratch_directory() as directory:
        command = [sys.executable, "-m", DAEMON, *isolated("--node", "a", "--bind", "127.0.0.1:0")]
        places = ["--socket", str(directory / "s"), "--state-dir", str(directory / "state")]
        with subprocess.Popen([*command, *places], stderr=subprocess.PIPE) as process:
            try:
                wait_until((directory / "s").exists)
                with Raw(str(directory / "s")) as asker:
                    for _ in range(4_000):
                        asker.ask("log-level", level="info")
                    assert process.stderr is not None
                    lines = iter(process.stderr.readline, b"")
                    while b"earlier lines are missing" not in next(lines):
                        asker.send("log-level", level="info")
            finally:
                process.kill()

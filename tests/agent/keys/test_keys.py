"""Agents with cluster keys: admission, the errors at both ends, and a cluster that gets a key."""

import itertools
import os
import signal
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from discoagent.agent.keys.rotation import SEND_AGAIN
from discoagent.core.chain import Chain
from discoagent.core.entry import UNKNOWN, MemberRecord
from discoagent.core.membership import member_entry
from discoagent.core.messages import DeltaMessage, KeyRing
from discoagent.errors import Refused
from discoagent.mesh.sockets import routing_id
from discoagent.model.cluster_key import ClusterKey, write_new
from tests.agent.harness import PATIENT, AgentProcess, Raw, scratch_directory, start_agent
from tests.agent.insider import Insider
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough


@pytest.fixture(scope="module")
def directory() -> Iterator[Path]:
    with scratch_directory() as path:
        for name in ("first", "second"):
            write_new(path / name, ClusterKey.new())
        yield path


def fingerprint(file: Path) -> str:
    """Return the fingerprint that the file itself names."""
    return file.read_text().split()[4].rstrip(",")


def keyed(directory: Path, node: str, key: str, *seeds: AgentProcess) -> AgentProcess:
    """Start an agent with a key of the directory."""
    flags = ["--key-file", str(directory / key)]
    return start_agent(
        directory, node, join=[it.bind for it in seeds], arguments=flags, program=PATIENT
    )


def lists(asker: Raw, *ids: str) -> bool:
    """Does the agent list exactly these instances?"""
    return {it.id for it in asker.list()} == set(ids)


@pytest.mark.quick
def test_agents_with_and_without_the_key(directory: Path) -> None:
    """Agents with another key or without one get nothing; both ends and `doctor` name the cause."""
    first, second = (fingerprint(directory / name) for name in ("first", "second"))
    with (
        keyed(directory, "a", "first") as a,
        keyed(directory, "b", "first", a) as b,
        keyed(directory, "x", "second", a) as x,
        start_agent(directory, "y", join=[a.bind]) as y,
        a.raw() as at_a,
        b.raw() as at_b,
        x.raw() as at_x,
    ):
        at_a.register("web", id="one")
        wait_until(partial(lists, at_b, "one"))
        a.logged(f"127.0.0.1 was refused: its cluster key is not ours ({first})")
        a.logged("127.0.0.1 was refused: it connects without a cluster key")
        x.logged(f"{a.bind} accepts none of our keys ({second})")
        y.logged(f"{a.bind} accepts only agents with a cluster key, and this agent has none")

        assert (a.status()["secure"], a.status()["key"]) == (True, first)
        assert (y.status()["secure"], y.status()["key"]) == (False, None)
        keys = {it["node"]: it["key"] for it in at_a.ask("members")["members"]}
        assert keys == {it["node"]: it["key"] for it in at_b.ask("members")["members"]}
        assert len(set(keys.values()) - {None}) == 2
        assert lists(at_x)
        assert at_x.ask("join", addresses=[a.bind], wait_ms=5_000)["results"][0][3] == 4
        found = {row[0]: row for row in at_a.ask("examine")["diagnoses"] if row[1] == "problem"}
        assert found.keys() == {"key"}
        assert ("key", "problem") in {it[:2] for it in x.findings()}


def test_a_running_cluster_gets_its_first_key(directory: Path, tmp_path: Path) -> None:
    """First each host gets the key, then each drops `insecure`; watchers see no event."""
    files = {node: directory / f"{node}.toml" for node in "abc"}
    agents: dict[str, AgentProcess] = {}

    def configure_all(*texts: str) -> None:
        for text, node in itertools.product(texts, files):
            configure(node, text)

    def configure(node: str, text: str) -> None:
        files[node].write_text(text)
        if node in agents:
            agents[node].process.send_signal(signal.SIGHUP)
            agents[node].logged("configuration reloaded")
            agents[node].lines.clear()

    try:
        for node, file in files.items():
            configure(node, "insecure = true\n")
            seeds = [agents["a"].bind] if agents else []
            agents[node] = start_agent(
                tmp_path, node, join=seeds, arguments=["--config", str(file)]
            )
        binds = {node: agent.bind for node, agent in agents.items()}
        with agents["a"].raw() as at_a, agents["c"].raw() as at_c:
            events = at_c.watch()
            events.present()
            at_a.register("web", id="before")
            assert next(events).kind == "added"
            key = f'key_file = "{directory / "first"}"\n'
            configure_all("insecure = true\n" + key, key)
            for agent in agents.values():
                wait_until(lambda agent=agent: agent.status()["secure"])  # type: ignore[misc]
            at_a.register("web", id="after")
            event = next(events)
            assert (event.kind, event.instance and event.instance.id) == ("added", "after")
            assert at_c.states() == dict.fromkeys(binds, "alive")

            configure_all("insecure = true\n" + key, "insecure = true\n")  # the way back
            at_a.register("web", id="back")
            wait_until(partial(lists, at_c, "before", "after", "back"))
            assert {agent.status()["key"] for agent in agents.values()} == {None}
    finally:
        for agent in agents.values():
            agent.kill()


def test_no_key_is_installed_beside_peers_without_one(directory: Path, tmp_path: Path) -> None:
    """It would be sent unencrypted, to any host that joins."""
    file = tmp_path / "agent.toml"
    file.write_text(f'insecure = true\nkey_file = "{directory / "first"}"\n')
    with (
        start_agent(directory, "open", arguments=["--config", str(file)]) as agent,
        agent.raw() as asker,
        pytest.raises(Refused, match="remove `insecure`"),
    ):
        asker.ask("change-keys", action="install", key=ClusterKey.new().word)


def test_no_installed_key_is_sent_to_a_peer_without_one(directory: Path, tmp_path: Path) -> None:
    """An agent that is `insecure` again sends none to a host that only claims to have a key."""
    file = tmp_path / "agent.toml"
    file.write_text(f'key_file = "{directory / "first"}"\n')
    flags = ["--config", str(file)]
    with start_agent(directory, "reopened", arguments=flags) as agent, agent.raw() as asker:
        asker.ask("change-keys", action="install", key=ClusterKey.new().word)
    file.write_text(f"insecure = true\n{file.read_text()}")
    with (
        start_agent(directory, "reopened", arguments=flags) as agent,
        agent.raw() as asker,
        Insider(agent, None) as x,
    ):
        x.connect(routing_id(x.id))
        x.join()
        chain = Chain(x.id)
        chain.put(member_entry(MemberRecord(x.endpoint, "0", keys=("claimed",))), UNKNOWN)
        x.send(DeltaMessage(chain.deltas_after(0)[0]))
        x.join()
        until = asker.ask("status")["uptime_ms"] + 1_500 * SEND_AGAIN
        x.until(lambda: asker.ask("status")["uptime_ms"] > until)

    assert x.received
    assert KeyRing not in x.received


@pytest.mark.parametrize(
    ("mode", "text", "code", "problem"),
    [
        (0o644, None, 4, "may be read by other users (mode 0644): chmod 600 it"),
        (0o600, "discoagent-key-1:AAAA\n", 2, "line 1 is not a cluster key"),
        (0o600, "# nothing\n", 2, "has no keys"),
        (None, None, 4, "No such file or directory; all hosts need the same key, so copy it"),
    ],
)
def test_a_key_file_that_cannot_be_used(
    tmp_path: Path, mode: int | None, text: str | None, code: int, problem: str
) -> None:
    """The agent ends with the code of the cause, and names the solution."""
    file = tmp_path / "key"
    if mode is not None:
        file.write_text(text or ClusterKey.new().to_text())
        os.chmod(file, mode)
    with scratch_directory() as directory:
        flags = ["--key-file", str(file)]
        with start_agent(directory, arguments=flags, ready=False) as agent:
            assert agent.wait() == code
            assert problem in "\n".join(agent.lines)


def test_a_reload_with_a_key_file_that_cannot_be_used(tmp_path: Path) -> None:
    """Nothing changes, and the agent names the problem."""
    key, config = tmp_path / "key", tmp_path / "agent.toml"
    write_new(key, ClusterKey.new())
    config.write_text("")
    flags = ["--config", str(config), "--key-file", str(key)]
    with scratch_directory() as directory, start_agent(directory, arguments=flags) as agent:
        key.chmod(0o644)
        config.write_text('labels = { zone = "b" }\n')
        agent.process.send_signal(signal.SIGHUP)
        agent.logged(f"not reloaded: key_file: {key} may be read by other users")
        with agent.raw() as asker:
            (problem,) = asker.ask("reload")["problems"]
            assert problem["message"].endswith("chmod 600 it")
            assert asker.ask("members")["members"][0]["labels"] == {}

            key.chmod(0o600)
            assert asker.ask("reload")["config"]["changed"] == ["labels"]
            assert asker.ask("members")["members"][0]["labels"] == {"zone": "b"}

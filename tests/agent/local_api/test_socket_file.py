"""The file of the local socket: its owner, mode and lock."""

import grp
import os
import socket
from contextlib import closing
from pathlib import Path

import pytest

from discoagent.agent.local_api.socket import Listener
from discoagent.api.socket_path import PATH_BYTES_MAX
from discoagent.errors import Conflict, InvalidRequest, Refused
from discoagent.system import accounts
from tests.agent.harness import AgentProcess, scratch_directory, start_agent
from tests.machines.probes import own_group

pytestmark = pytest.mark.thorough


def test_a_second_agent_on_the_same_path(agent: AgentProcess) -> None:
    """Exit 6, one sentence that names the first; the first is not disturbed."""
    directory = Path(agent.socket).parent
    second = start_agent(directory, "a", ready=False)
    with second:
        assert second.wait() == Conflict.code
        assert any(f"another agent (pid {agent.pid})" in line for line in second.lines)
    with agent.raw() as asker:
        assert asker.ask("hello")["pid"] == agent.pid


def test_stale_files_are_no_obstacle() -> None:
    """After kill -9 the next agent takes over socket and lock; a clean end leaves none of them."""
    with scratch_directory() as directory:
        first = start_agent(directory)
        first.kill()
        assert sorted(path.name for path in directory.glob("*.*k")) == ["a.sock", "a.sock.lock"]
        with start_agent(directory) as second:
            with second.raw() as asker:
                assert asker.ask("hello")["pid"] == second.pid
            assert second.stop() == 0
        assert list(directory.glob("*.*k")) == []


@pytest.mark.parametrize("lost", ["a.sock", "a.sock*"])
def test_a_removed_socket_is_created_again(lost: str) -> None:
    """With its mode and its lock; existing connections are not affected, and the log reports it."""
    with scratch_directory() as directory, start_agent(directory) as agent:
        path = directory / "a.sock"
        mode = path.stat().st_mode
        with agent.raw() as before:
            events = before.watch("web")
            assert events.present() == []
            for removed in directory.glob(lost):
                removed.unlink()
            agent.logged("was removed: created it again")
            with agent.raw() as anew:
                anew.register("web", port=80)
            assert next(events).kind == "added"
            assert before.ask("hello")["pid"] == agent.pid
        assert path.stat().st_mode == mode
        with start_agent(directory, ready=False) as second:
            assert second.wait() == Conflict.code
        assert agent.stop() == 0
        assert list(directory.glob("*.*k")) == []


def test_a_socket_that_cannot_be_created_again() -> None:
    """The log has one line; the agent serves its connections, and listens again as soon as it
    can.
    """
    with scratch_directory() as directory, start_agent(directory) as agent, agent.raw() as before:
        assert before.ask("hello")["pid"] == agent.pid
        elsewhere = directory.with_name(f"{directory.name}-elsewhere")
        directory.rename(elsewhere)
        try:
            agent.logged("cannot be created again")
            assert before.ask("hello")["pid"] == agent.pid
        finally:
            elsewhere.rename(directory)
        (directory / "a.sock").unlink()
        agent.logged("created it again")
        assert sum("cannot be created again" in line for line in agent.lines) == 1


def test_a_file_that_is_no_socket_is_not_removed() -> None:
    """A mistyped path must not delete a file."""
    with scratch_directory() as directory:
        (directory / "a.sock").write_text("precious")
        with start_agent(directory, ready=False) as agent:
            assert agent.wait() == InvalidRequest.code
            assert any("is not a socket" in line for line in agent.lines)
        assert (directory / "a.sock").read_text() == "precious"


def test_a_directory_that_is_not_there() -> None:
    """Exit 4, and the sentence names the path."""
    with (
        scratch_directory() as directory,
        start_agent(directory / "missing", ready=False) as agent,
    ):
        assert agent.wait() == Refused.code
        assert any(f"{directory}/missing" in line for line in agent.lines)


def test_mode_and_group() -> None:
    """The socket has the configured mode; an unknown group is one line in the log."""
    with scratch_directory() as directory:
        settings = {"socket_mode": "0600", "socket_group": "no-such-group"}
        with start_agent(directory, settings=settings) as agent:
            assert Path(agent.socket).stat().st_mode & 0o7777 == 0o600
            assert "'no-such-group'" in agent.logged("there is no group")
        group = (
            next((it for it in grp.getgrall() if it.gr_gid in os.getgroups()), None) or own_group()
        )
        settings = {"socket_group": group.gr_name}
        with start_agent(directory, settings=settings) as agent:
            found = Path(agent.socket).stat()
            assert (found.st_mode & 0o7777, found.st_gid) == (0o660, group.gr_gid)


@pytest.mark.parametrize("room", [40, 0], ids=["usual", "longest path"])
def test_a_socket_appears_with_its_group(room, monkeypatch):
    """Or the members of the group would be refused for a moment at each restart."""
    group = grp.struct_group(("team", "x", os.getegid() + 1, []))
    monkeypatch.setattr(accounts, "group_named", lambda *_: group)
    with scratch_directory() as directory:
        path = f"{directory}/a".ljust(PATH_BYTES_MAX - room, "a")
        was_visible = []
        monkeypatch.setattr(os, "lchown", lambda *_: was_visible.append(os.path.lexists(path)))

        with closing(Listener(path, group="team")), socket.socket(socket.AF_UNIX) as client:
            client.connect(path)

        assert was_visible == [not room]
        assert list(directory.iterdir()) == []

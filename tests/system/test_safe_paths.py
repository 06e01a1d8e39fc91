"""Directories that other users may write to: an agent that used one could be made to serve them."""

import os
import socket
import stat
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from discoagent.agent.local_api.connections import LocalSocket
from discoagent.errors import Refused
from discoagent.model.cluster_key import ClusterKey, write_new
from discoagent.store.directory import StateDirectory
from discoagent.store.rows import Identity
from discoagent.store.store import Store
from discoagent.system import accounts, safe_paths
from discoagent.system.safe_paths import ExposedError
from tests.agent.harness import PATIENT, scratch_directory, start_agent
from tests.agent.users import STRANGER, as_user
from tests.machines.probes import own_group


@pytest.fixture
def ours() -> Iterator[Path]:
    """Return a directory that only this user may write, below the sticky one of all users."""
    with scratch_directory() as directory:
        yield directory


def exposed(directory: Path) -> str:
    """Return why a directory is refused; empty if it is not."""
    try:
        safe_paths.check(directory)
    except ExposedError as error:
        return str(error.strerror)
    return ""


@pytest.mark.root
@pytest.mark.parametrize(
    ("mode", "said"),
    [(0o700, ""), (0o755, ""), (0o757, "other users"), (0o775, "group"), (0o1777, "other users")],
)
def test_permission_to_write(ours: Path, mode: int, said: str) -> None:
    """Only this user and root; above the last directory a sticky one is fine."""
    inner = ours / "inner"
    inner.mkdir(mode=0o700)
    os.chown(ours, -1, STRANGER)
    ours.chmod(mode)

    assert (said in exposed(ours)) if said else not exposed(ours)
    assert exposed(inner) == ("" if mode & stat.S_ISVTX else exposed(ours))


def test_a_group_of_our_own(ours: Path) -> None:
    """May write: many systems make one for each user, and let it write all that is the user's."""
    own = accounts.user_with(os.geteuid())
    if own is None or own_group().gr_name != own.pw_name:
        pytest.skip("this user has no group of its own")
    os.chown(ours, -1, own.pw_gid)
    ours.chmod(0o775)

    assert not exposed(ours)


@pytest.mark.root
def test_the_owner_of_a_directory(ours: Path) -> None:
    """Ours or root's, and so is each that it lies in."""
    inner = ours / "inner"
    inner.mkdir(mode=0o700)
    assert not exposed(inner)
    os.chown(ours, STRANGER, -1)

    assert exposed(ours) == exposed(inner)
    assert f"{ours} belongs to uid {STRANGER}" in exposed(ours)


@pytest.mark.root
def test_links_are_followed(ours: Path) -> None:
    """Each must be ours or root's, wherever it leads, and so must what it leads to."""
    shared, target = ours / "shared", ours / "target"
    shared.mkdir()
    shared.chmod(0o1777)
    target.mkdir(mode=0o700)
    mine, theirs, round_about = shared / "mine", shared / "theirs", shared / "round"
    mine.symlink_to("../target")
    round_about.symlink_to(round_about)
    as_user(STRANGER, lambda: theirs.symlink_to(target))

    assert not exposed(mine)
    assert f"{theirs} belongs to uid {STRANGER}" in exposed(theirs)
    with pytest.raises(OSError, match="symbolic links"):
        safe_paths.check(round_about)
    target.chmod(0o777)
    assert exposed(mine) == exposed(target) != ""


def test_a_missing_directory(ours: Path) -> None:
    """Is not safe either: another user may make it first."""
    for missing in (ours / "missing", ours / "missing" / "state"):
        with pytest.raises(FileNotFoundError):
            safe_paths.check(missing)


def test_a_lock_file_that_is_a_link(ours: Path) -> None:
    """Empties no file, in whatever directory it lies."""
    precious = ours / "precious"
    precious.write_text("all of it")
    shared = ours / "shared"
    shared.mkdir()
    for name in ("a.sock.lock", "lock"):
        (shared / name).symlink_to(precious)
    for mode in (0o777, 0o700):
        shared.chmod(mode)
        with pytest.raises(Refused):
            LocalSocket(str(shared / "a.sock"))
        with pytest.raises(Refused):
            StateDirectory(str(shared))

    assert precious.read_text() == "all of it"


def a_socket(path: Path) -> None:
    """Leave the file of a socket."""
    with closing(socket.socket(socket.AF_UNIX)) as end:
        end.bind(str(path))


@pytest.mark.parametrize(
    ("make", "kind"),
    [(os.mkfifo, "a named pipe"), (a_socket, "a socket"), (os.mkdir, "a directory")],
)
def test_what_is_no_file(ours: Path, make: Callable[[Path], None], kind: str) -> None:
    """Opening a pipe would block until another process opens it."""
    path = ours / "x"
    make(path)
    for flags in (os.O_RDONLY, os.O_WRONLY | os.O_CREAT, os.O_RDWR | os.O_CREAT):
        with pytest.raises(ExposedError, match=f"x is {kind}, not a file: remove it"):
            safe_paths.open_file(path, flags)


def test_pipes_in_place_of_the_files_in_the_state_directory(ours: Path) -> None:
    """The agent starts, and names each."""
    key = ours / "key"
    write_new(key, ClusterKey.new())
    names = ["agent.db", "agent.ledger", "agent.db-wal", "keyring", "node.key"]
    with start_agent(ours, arguments=["--key-file", str(key)]) as agent:
        agent.kill()
    for name in names:
        (agent.state / name).unlink(missing_ok=True)
        os.mkfifo(agent.state / name)
    with start_agent(ours, arguments=["--key-file", str(key)]) as agent:
        for name in names:
            if name != "agent.db-wal":
                agent.logged(f"{name} is a named pipe, not a file: remove it")
        (agent.state / "agent.db").unlink()
        agent.kill()
    with start_agent(ours, arguments=["--key-file", str(key)]) as agent:
        agent.logged("agent.db-wal is a named pipe, not a file: remove it")


@pytest.mark.parametrize(
    ("name", "code"),
    [("agent.toml", 2), ("agent.d/x.toml", 2), ("key", 4), ("a.state/lock", 4), ("a.sock.lock", 4)],
)
def test_a_pipe_without_which_the_agent_cannot_start(ours: Path, name: str, code: int) -> None:
    """It ends with one line that names the pipe."""
    for directory in ("agent.d", "a.state"):
        (ours / directory).mkdir(mode=0o700)
    (ours / "agent.toml").touch()
    write_new(ours / "key", ClusterKey.new())
    (ours / name).unlink(missing_ok=True)
    os.mkfifo(ours / name, 0o600)
    files = ["--config", str(ours / "agent.toml"), "--key-file", str(ours / "key")]
    with start_agent(ours, arguments=files, ready=False) as agent:
        assert agent.wait() == code
        (line,) = [line for line in agent.lines if line and "cluster key: " not in line]
    assert f"{name} is a named pipe, not a file: " in line.replace(": is", " is")


def test_a_state_directory_that_another_user_creates_later(ours: Path) -> None:
    """It is not used, whatever it contains: the path was safe at the start only because it was
    missing.
    """
    planted = ours / "planted"
    planted.mkdir()
    planted.chmod(0o777)
    store = Store(planted, Identity("a", "test"), wall_ms=lambda: 0)
    store.close()

    assert "mode 0777" in str(store.trouble)
    assert list(planted.iterdir()) == []


@pytest.mark.root
@pytest.mark.parametrize("of", ["socket", "state_dir"])
def test_the_agent_ends_with_4(ours: Path, of: str) -> None:
    """In one sentence that names the key, the directory and what to do."""
    planted = ours / "planted"
    planted.mkdir(mode=0o700)
    os.chown(planted, STRANGER, -1)
    where = {"socket": f"{planted}/a.sock", "state_dir": str(planted)}
    flags = {"socket": "--socket", "state_dir": "--state-dir"}
    with start_agent(ours, arguments=(flags[of], where[of]), ready=False, program=PATIENT) as agent:
        assert agent.wait() == Refused.code
        (line,) = filter(None, agent.lines)
    assert f"{of}: {planted} belongs to uid {STRANGER}" in line
    assert "chown" in line
    assert list(planted.iterdir()) == []

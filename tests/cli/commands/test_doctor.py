"""`doctor` reports each problem of a setup with a solution; `bundle` contains no secrets."""

import io
import json
import os
import tarfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.agent.harness import STEADY, Cluster, scratch_directory, start_agent
from tests.agent.users import as_user
from tests.cli.agents import Agent
from tests.cli.ctl import Ask
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

NOBODY = 65_534
UNHURRIED = "tests.cli.unhurried"


Found = dict[str, tuple[str, str]]  # subject -> text, advice


@pytest.fixture
def directory() -> Iterator[Path]:
    """Return a directory for sockets and states."""
    with scratch_directory() as directory:
        yield directory


def problems(ask: Ask, socket: str) -> Found:
    """Run `doctor`, which must find problems; return them."""
    while True:
        ran = ask("doctor", "-o", "json", "--socket", socket)
        rows = json.loads(ran.out)
        if "warning" not in {row["state"] for row in rows}:
            break
        assert "still contacting" in ran.out  # the advice is to try again
    assert ran.code == 1, rows
    found = [row for row in rows if row["state"] == "problem"]
    assert all(row["advice"] for row in found)
    assert len({row["subject"] for row in found}) == len(found)
    return {row["subject"]: (row["text"], row["advice"]) for row in found}


@pytest.mark.quick
def test_a_healthy_agent(ask: Ask, directory: Path) -> None:
    """The exit code is 0, and each subject has one line."""
    with start_agent(directory, program=UNHURRIED) as agent:
        ran = ask("doctor", "--socket", agent.socket)
        subjects = ask("doctor", "-o", "name", "--socket", agent.socket).out.split()
    assert ran.code == 0
    assert ran.out.splitlines()[0].split() == ["STATE", "SUBJECT", "FINDING"]
    assert all(line.startswith("ok ") for line in ran.out.splitlines()[1:])
    assert subjects == [
        *("socket", "ready", "advertise", "key", "limits", "state", "disk", "services", "version"),
        "restart",
    ]


@pytest.mark.quick
def test_a_healthy_pair(ask: Ask) -> None:
    """Both reach each other, and their clocks agree. Shared agents have refused other tests."""
    with Cluster("a", "b", settings=STEADY, program=UNHURRIED) as pair:
        for here, there in ("ab", "ba"):
            ran = ask("doctor", "-o", "json", "--socket", pair[here].socket)
            rows = json.loads(ran.out)
            assert (ran.code, {row["state"] for row in rows}) == (0, {"ok"})
            assert {f"peer {there}", "clock"} <= {row["subject"] for row in rows}


def test_without_an_agent(ask: Ask, no_agent: str) -> None:
    """The problem has the path of the socket and a solution."""
    ran = ask("doctor", "--socket", no_agent)
    assert ran.code == 1
    assert no_agent in ran.out
    assert "systemctl start discoagent" in ran.out


@pytest.mark.root
@pytest.mark.parametrize(("mode", "advice"), [("0660", "usermod -aG"), ("0600", "socket_mode")])
def test_a_socket_for_other_users(ask: Ask, directory: Path, mode: str, advice: str) -> None:
    """The solution is to join the group of the socket, or to open the socket to a group."""
    with start_agent(directory, settings={"socket_mode": f'"{mode}"'}) as agent:
        found = as_user(NOBODY, lambda: problems(ask, agent.socket))
        assert found.keys() == {"socket"}
        assert "permission denied" in found["socket"][0]
        assert advice in found["socket"][1]


def test_a_socket_for_one_user(ask: Ask, directory: Path) -> None:
    """The current user can connect, but the group of the socket cannot."""
    with start_agent(directory, settings={"socket_mode": '"0600"'}) as agent:
        ((subject, (text, advice)),) = problems(ask, agent.socket).items()
        assert subject == "socket"
        assert f"0600: only uid {os.geteuid()} and root" in text
        assert 'socket_mode = "0660"' in advice


def test_a_wrong_address(ask: Ask, directory: Path) -> None:
    """The advertised address is not one on which the agent listens."""
    with start_agent(directory, arguments=["--advertise", "127.0.0.1:1"]) as agent:
        ((subject, (text, advice)),) = problems(ask, agent.socket).items()
        assert (subject, text) == (
            "advertise",
            "no process listens at 127.0.0.1:1, the advertised address",
        )
        assert "set `advertise`" in advice


def test_a_clock_that_is_ten_minutes_late(ask: Ask) -> None:
    """The host with the wrong clock reports its own clock, the other hosts report that host."""
    with Cluster("a", "b") as pair:
        pair.start("c", program="tests.agent.programs.late_clock")
        pair.wait_acquainted()
        ((subject, (text, advice)),) = problems(ask, pair["a"].socket).items()
        assert (subject, text) == ("clock", "the clock of c is 600 s behind this host's")
        assert "synchronise the clocks" in advice
        ((subject, (text, advice)),) = problems(ask, pair["c"].socket).items()
        assert (subject, text) == ("clock", "this host's clock is 600 s behind those of a, b")
        assert "synchronise the clock of this host" in advice


def test_few_files_may_be_open(ask: Ask, directory: Path) -> None:
    """The agent starts with a low limit of open files, and reports it."""
    with start_agent(directory, program="tests.agent.programs.few_files") as agent:
        ((subject, (text, advice)),) = problems(ask, agent.socket).items()
        assert subject == "limits"
        assert "only 64 files" in text
        assert "LimitNOFILE" in advice


@pytest.mark.root
def test_a_state_directory_of_another_user(ask: Ask, directory: Path) -> None:
    """The directory was changed while the agent runs: it would refuse the next start."""
    with start_agent(directory) as agent:
        os.chown(agent.state, NOBODY, NOBODY)
        ((subject, (text, advice)),) = problems(ask, agent.socket).items()
        assert subject == "state"
        assert f"{agent.state} belongs to uid {NOBODY}" in text
        assert "chown" in advice


def test_a_state_directory_that_cannot_be_made(ask: Ask, directory: Path) -> None:
    """A file with the same name exists."""
    (directory / "file").write_text("")
    state = ["--state-dir", str(directory / "file" / "state")]
    with start_agent(directory, arguments=state) as agent:
        ((subject, (text, _)),) = problems(ask, agent.socket).items()
        assert subject == "state"
        assert "cannot be written" in text


def test_an_agent_of_another_cluster(ask: Ask, directory: Path) -> None:
    """The agent was to join an agent of another cluster."""
    with (
        start_agent(directory, "x", cluster="other") as x,
        start_agent(directory, "a", join=[x.bind]) as a,
    ):
        found = problems(ask, a.socket)
        assert found.keys() == {"ready", "cluster"}
        text, advice = found["cluster"]
        assert "'other'" in text
        assert "'test'" in text
        assert "set the same `cluster` for both" in advice


@pytest.mark.release_only
@pytest.mark.parametrize(
    "constants",
    [{"core.greeter.WIRE": (2, 3), "core.handshake.WIRE": (2, 3)}, {"wire.codec.WIRE_VERSION": 2}],
    ids=["greeting", "encoding"],
)
def test_an_agent_of_another_version(ask: Ask, directory: Path, constants: dict) -> None:
    """Both agents report it, whether the greeting or only the encoding differs."""
    with (
        start_agent(directory, "x", constants=constants) as x,
        start_agent(directory, "a", join=[x.bind]) as a,
    ):
        for agent, others in ((a, {"ready"}), (x, set[str]())):
            wait_until(lambda agent=agent: "version" in problems(ask, agent.socket))  # type: ignore[misc]
            found = problems(ask, agent.socket)
            assert found.keys() == {"version"} | others
            assert "version" in found["version"][0]
            assert "upgrade the older agent" in found["version"][1]


@pytest.mark.root("namespaces")
def test_a_full_disk(ask: Ask, directory: Path) -> None:
    """The agent runs on a real full disk, and reports it."""
    with start_agent(directory, program="tests.agent.programs.full_disk") as agent:
        ((subject, (text, advice)),) = problems(ask, agent.socket).items()
        assert subject == "disk"
        assert f"the disk of {agent.state} has only 0 KiB left" in text
        assert "free some space" in advice

        status = ask("status", "-o", "json", "--socket", agent.socket).json
        assert status["state_error"] == "database or disk is full"
        assert "its state cannot be written" in ask("status", "--socket", agent.socket).out
        assert "discoagent_state_error 1\n" in ask("metrics", "--socket", agent.socket).out


@pytest.mark.root("namespaces")
def test_a_disk_without_inodes(ask: Ask, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A file system that counts no inodes also reports that none are free."""
    monkeypatch.setenv("INODES", "0")
    with start_agent(directory, program="tests.agent.programs.few_inodes") as agent:
        assert ask("doctor", "--socket", agent.socket).code == 0

    monkeypatch.setenv("INODES", "1")
    with start_agent(directory, program="tests.agent.programs.few_inodes") as agent:
        ((subject, (text, advice)),) = problems(ask, agent.socket).items()
        assert subject == "disk"
        assert f"the disk of {agent.state} has no inodes left" in text
        assert "`df -i`" in advice


def test_a_service_file_that_cannot_be_used(ask: Ask, directory: Path) -> None:
    """The problem has file, line and field, and ends with a correct file and `reload`."""
    (directory / "agent.toml").write_text("")
    services = directory / "services.d"
    services.mkdir()
    (services / "web.toml").write_text('[[service]]\nname = "web"\nport = 70000\n')
    with start_agent(directory, arguments=["--config", str(directory / "agent.toml")]) as agent:
        ((subject, (text, advice)),) = problems(ask, agent.socket).items()
        assert subject == "services"
        assert "web.toml:3: port" in text
        assert "discoctl reload" in advice

        (services / "web.toml").write_text('[[service]]\nname = "web"\nport = 7000\n')
        assert ask("reload", "--socket", agent.socket).code == 0
        assert ask("doctor", "--socket", agent.socket).code == 0


SECRET = "only-for-friends"


def test_everything_but_what_is_secret(ask: Ask, agent: Agent, tmp_path: Path) -> None:
    """All parts are readable, without meta values and without commands or output of checks."""
    at = ("--socket", agent.socket)
    check = f"exec:echo {SECRET}"
    ask("register", "web", "--static", "--meta", f"pass={SECRET}", "--check", check, *at)
    ask("track", "room", "alice", "--ttl", "1h", "--meta", f"pass={SECRET}", *at)
    wait_until(lambda: SECRET in str(ask("get", "web", "-o", "json", *at).json["checks"]))
    file = tmp_path / "bundle.tar.gz"
    assert ask("bundle", str(file), "--socket", agent.socket).out == f"{file}\n"

    with tarfile.open(file) as tar:
        parts = {
            Path(member.name).name: (tar.extractfile(member) or io.BytesIO()).read().decode()
            for member in tar.getmembers()
        }
    assert file.stat().st_mode & 0o777 == 0o600
    assert not any(SECRET in text for text in parts.values())
    found = {name: json.loads(text) for name, text in parts.items() if name.endswith(".json")}
    assert found["status.json"]["node"] == "a"
    assert found["settings.json"]["timing"]["down_after"] == 4.0
    (web,) = found["instances.json"]
    assert web["meta"] == {"pass": "(hidden)"}
    assert [check["kind"] for check in web["checks"]] == ["exec"]
    assert {row["state"] for row in found["doctor.json"]} == {"ok"}
    assert found["members.json"][0]["node"] == "a"
    assert found["services.json"][0]["service"] == "web"
    assert found["versions.json"]["agent"]
    assert "discoagent_ready 1" in parts["metrics.txt"]


def test_a_file_that_exists(ask: Ask, agent: Agent, tmp_path: Path) -> None:
    """`bundle` does not write through a link, which any user could put into /tmp."""
    precious = tmp_path / "precious"
    precious.write_text("all of it")
    for number, target in enumerate((precious, tmp_path / "none")):
        (tmp_path / f"{number}.tar.gz").symlink_to(target)
    for name in ("0.tar.gz", "1.tar.gz", "precious"):
        ran = ask("bundle", str(tmp_path / name), "--socket", agent.socket)
        assert ran.code == 6
        assert f"{tmp_path / name}: exists already" in ran.err

    assert precious.read_text() == "all of it"
    assert not (tmp_path / "none").exists()


def test_a_place_that_cannot_be_written(ask: Ask, agent: Agent, tmp_path: Path) -> None:
    """The error is one line with the path."""
    ran = ask("bundle", str(tmp_path / "none" / "b.tar.gz"), "--socket", agent.socket)
    assert ran.code == 2
    assert str(tmp_path / "none" / "b.tar.gz") in ran.err
    assert ran.err.count("\n") == 1

"""A host whose directory of users, resolver or mount hangs keeps its healthy services listed."""

import os
import socket
import sys
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from discoagent import Check
from discoagent.agent.health.host_names import THREADS_MAX
from discoagent.errors import Refused
from tests.agent.harness import AgentProcess, start_agent
from tests.agent.users import asked
from tests.lab.sickness import ANSWER_SECONDS, REMOTE, SICK_SECONDS, TEAM, TIMING, sick_pair
from tests.processes import command_line
from tests.waiting import wait_until

pytestmark = pytest.mark.lab

LEASE = ["lease", 600_000]
OFTEN = {"interval": 0.5, "fall": 1}
ENDS = {None: "hangs", 0: "has failed"}  # the words of `doctor`, by the seconds until a failure
SERVICES = """
[[service]]
name = "own"
check = {{ exec = "echo $HOME $USER $LOGNAME >> {out}/own", interval = "200ms" }}

[[service]]
name = "theirs"
user = "{user}"
check = {{ exec = "echo {mark} $(grep -E '^(Uid|Gid|Groups)' /proc/self/status) $HOME >> {out}/theirs", interval = "200ms" }}
"""  # noqa: E501 - an inline table is one line
AS_REMOTE = f"Uid:{f' {REMOTE}' * 4} Gid:{f' {REMOTE}' * 4} Groups: {REMOTE} {TEAM} /home/remote"
POLICY = """
socket_mode = "0666"
socket_group = "remote-team"
[policy]
operators = ["@remote-team"]
register = { "team-*" = ["@remote-team"], "local-*" = ["nobody"] }
"""


class Files:
    """The configuration of the sick agent, and what the commands of its checks have written."""

    def __init__(self, directory):
        self.out, self.services = directory / "out", directory / "services.d"
        self.services.mkdir()
        self.out.mkdir()
        for name in ("own", "theirs"):
            (self.out / name).touch()
            (self.out / name).chmod(0o666)
        config = directory / "agent.toml"
        config.write_text(POLICY)
        self.arguments = ["--config", str(config)]
        self.declare("remote", "first")

    def declare(self, user, mark):
        text = SERVICES.format(out=self.out, user=user, mark=mark)
        (self.services / "both.toml").write_text(text)

    def lines(self, name):
        return (self.out / name).read_text().splitlines()

    def await_runs(self, *names, runs=3):
        for name, before in [(it, len(self.lines(it))) for it in names]:
            wait_until(lambda name=name, before=before: len(self.lines(name)) >= before + runs)


def states(agent, service):
    with agent.raw() as asker:
        return [it.state for it in asker.list(service, usable=False)]


def registers(pair, uid, service):
    return asked(pair.sick, uid, "register", service=service, lifetime=LEASE)


def found(pair, text):
    return any(text in it[2] for it in pair.sick.findings())


def threads(agent):
    return len(os.listdir(f"/proc/{agent.pid}/task"))


def stops_promptly(agent):
    began = time.monotonic()
    return agent.stop() == 0 and time.monotonic() - began < ANSWER_SECONDS


@pytest.mark.parametrize("fail_after", [None, pytest.param(10, marks=pytest.mark.soak)])
def test_the_directory_of_users_hangs(fail_after):
    with sick_pair() as pair:
        files = Files(pair.directory)
        pair.start(arguments=files.arguments)
        assert registers(pair, REMOTE, "team-a") == 0
        wait_until(
            lambda: states(pair.peer, "own") + states(pair.peer, "theirs") == ["passing"] * 2
        )

        hang = pair.host.users_hang(fail_after)
        seconds = SICK_SECONDS + 2 * (fail_after or 0)
        changing = {"team-b", "local-a"}
        with pair.unharmed_by(hang, cause="nsswitch", seconds=seconds, changing=changing):
            files.await_runs("own", "theirs")
            assert pair.disco.reload()["problems"] == []
            assert registers(pair, REMOTE, "team-b") == 0
            assert registers(pair, 65_534, "local-a") == 0  # by its name, without its groups
            files.await_runs("own", "theirs")

        assert set(files.lines("own")) == {"/root root root"}
        assert set(files.lines("theirs")) == {f"first {AS_REMOTE}"}
        assert registers(pair, REMOTE, "local-b") == Refused.code
        assert states(pair.peer, "theirs") == ["passing"]


@pytest.mark.parametrize(
    "fail_after", [2.1, *(pytest.param(it, marks=pytest.mark.soak) for it in (None, 0, 10))]
)
def test_a_start_while_the_directory_of_users_has_no_answer(fail_after):
    with sick_pair() as pair:
        files = Files(pair.directory)
        pair.start(arguments=files.arguments)
        wait_until(lambda: states(pair.peer, "theirs") == ["passing"])
        with pair.host.users_hang():
            wait_until(lambda: found(pair, "the lookup of uid 4321 hangs"))
            assert stops_promptly(pair.sick)
        files.declare("remote", "second")
        before = files.lines("theirs")

        with pair.host.users_hang(fail_after):
            pair.start_sick(arguments=files.arguments)
            pair.sick.logged("user: the lookup of remote has had no answer")
            pair.sick.logged("cannot run the exec check of theirs/theirs, so it stays passing")
            wait_until(lambda: found(pair, f"uid 4321 {ENDS.get(fail_after, 'took')}"))
            files.await_runs("own", runs=5)
            assert found(pair, "to its group yet")
            assert files.lines("theirs") == before
            assert states(pair.peer, "theirs") == ["passing"]

        wait_until(lambda: f"second {AS_REMOTE}" in files.lines("theirs"))
        assert {it.partition(" ")[2] for it in files.lines("theirs")} == {AS_REMOTE}
        wait_until(lambda: Path(pair.sick.socket).stat().st_gid == TEAM)
        assert not found(pair, "both.toml")


def test_a_source_that_is_always_slow_runs_checks_and_admits_operators():
    with sick_pair() as pair, pair.host.users_answer_after(2.3):
        files = Files(pair.directory)
        local = '[[service]]\nname = "local"\nuser = "daemon"\n'
        local += 'check = { exec = "id -G | grep -x 1", interval = "200ms" }\n'
        (files.services / "local.toml").write_text(local)
        pair.start(arguments=files.arguments)

        wait_until(
            lambda: states(pair.peer, "theirs") + states(pair.peer, "local") == ["passing"] * 2
        )
        assert set(files.lines("theirs")) == {f"first {AS_REMOTE}"}
        assert asked(pair.sick, REMOTE, "reload") == 0


# Every lookup counts as slow, and a missing group expires at once.
GROUPS_BY_TURNS = """
import pathlib, sys
from discoagent.system import accounts
accounts.SLOW_SECONDS = accounts.GROUP_EXPIRY_SECONDS = 0
accounts.STALE_AFTER = accounts.WAIT_SECONDS = 60
user = accounts.user_named("remote")
for flag in (pathlib.Path(sys.argv[1], it) for it in ("nothing", "users", "revoked")):
    flag.write_text("0")
    print(*sorted(accounts.groups_of(user).gids))
    flag.unlink()
"""


def test_a_revoked_group_expires_but_not_one_of_a_failing_source():
    with sick_pair() as pair:
        printed = pair.host.run(sys.executable, "-c", GROUPS_BY_TURNS, pair.directory)

    assert printed.splitlines() == [f"{REMOTE} {TEAM}", f"{REMOTE} {TEAM}", f"{REMOTE}"]


def test_the_mount_with_the_programs_of_checks_hangs():
    with sick_pair() as pair:
        mount, runs = pair.directory / "mount", pair.directory / "runs"
        mount.mkdir()
        (mount / "check").write_text("#!/bin/sh\n")
        (mount / "check").chmod(0o755)
        pair.start()
        hung = Check.exec([str(mount / "check")], interval=1, timeout=0.5, fall=1)
        for port in range(1, 11):  # more than can run at a time
            pair.disco.register("hung", port=port, check=hung, static=True)
        pair.disco.register(
            "well", check=Check.exec(["sh", "-c", f"echo >> {runs}"], **OFTEN), static=True
        )
        wait_until(
            lambda: set(states(pair.peer, "hung") + states(pair.peer, "well")) == {"passing"}
        )

        cause = "exec check of hung/.* cannot be loaded.*mount"
        with pair.unharmed_by(pair.host.mount_hangs(mount), cause=cause, changing={"hung"}):
            wait_until(lambda: set(states(pair.peer, "hung")) == {"critical"})
            assert "not read from its disk" in pair.disco.get("hung/hung-1").checks[0]["reason"]
            size = runs.stat().st_size
            wait_until(lambda: runs.stat().st_size > size + 2)

        wait_until(lambda: set(states(pair.peer, "hung")) == {"passing"})
        assert not found(pair, "cannot be loaded")
        with pair.host.mount_hangs(mount):
            wait_until(lambda: "critical" in states(pair.peer, "hung"))
            assert stops_promptly(pair.sick)
            # A process that still waited for the mount would have the agent's command line.
            wait_until(lambda: not processes_of(pair.sick))


def processes_of(agent):
    lines = (command_line(int(it)) for it in os.listdir("/proc") if it.isdigit())
    return [it for it in lines if str(agent.state) in it]


@contextmanager
def a_port():
    with socket.create_server(("127.0.0.1", 0), backlog=4_096) as listener:
        yield listener.getsockname()[1]


def test_a_peer_with_a_name_restarts_while_the_resolver_hangs():
    with sick_pair() as pair, ExitStack() as ending:
        with start_agent(pair.directory, "peer") as first:
            bind = first.bind
        named = {**TIMING, "advertise": bind.replace("127.0.0.1", "peer.sick.test")}
        flags = ["--bind", bind, "--cluster", "test", "--insecure"]
        flags += [f"--set={key}={value}" for key, value in named.items()]

        def start_peer(service):
            peer = pair.peer = pair.host.inside(AgentProcess)(pair.directory, "peer", flags)
            peer.wait_ready()
            with peer.raw() as asker:
                asker.register(service, address="127.0.0.1", lifetime=["static"])
            return peer

        with start_peer("before") as peer:
            pair.start_sick()
            wait_until(lambda: states(pair.sick, "before"))
            ending.enter_context(pair.host.names_hang())
            peer.kill()
        # Only the peer's address can tell that its host is up.
        pair.sick.logged("node peer: alive -> restarting")
        with start_peer("after"):
            wait_until(lambda: states(pair.sick, "after") == ["passing"])
            with pair.peer.raw() as asker:
                asker.register("later", address="127.0.0.1", lifetime=["static"])
            wait_until(lambda: states(pair.sick, "later"), ANSWER_SECONDS)


def test_the_resolver_hangs():
    with sick_pair() as pair, a_port() as port:
        pair.start()
        disco = pair.disco
        disco.register(
            "well", id="name", check=Check.tcp(f"localhost:{port}", **OFTEN), static=True
        )
        disco.register("well", id="command", check=Check.exec(["true"], **OFTEN), static=True)
        for number in range(64):
            check = Check.tcp(f"h{number}.sick.test:{port}", interval=1, timeout=1, fall=1)
            disco.register("named", id=f"n{number}", check=check, static=True)
        wait_until(
            lambda: states(pair.peer, "named") + states(pair.peer, "well") == ["passing"] * 66
        )
        pair.sick.findings()  # `doctor` starts threads of its own, which stay
        idle = threads(pair.sick)

        cause = r"cannot look up h\d+.sick.test.*resolver"
        with pair.unharmed_by(
            pair.host.names_hang(), cause=cause, changing={"named", "new", "other"}
        ):
            wait_until(lambda: set(states(pair.peer, "named")) == {"critical"})
            reason = "cannot look up h0.sick.test: no answer within 1 s"
            assert disco.get("named/n0").checks[0]["reason"] == reason
            disco.register("new", check=Check.tcp(f"localhost:{port}"), static=True)
            wait_until(lambda: states(pair.peer, "new") == ["passing"])
            checks = [
                Check.http("http://h0.sick.test/", timeout=1),
                Check.grpc("h0.sick.test:1", timeout=1),
            ]
            disco.register("other", id="kinds", check=checks, static=True)
            wait_until(lambda: {it["output"] for it in disco.get("other/kinds").checks} == {reason})

            for number in range(100):
                check = Check.tcp(f"more{number}.sick.test:{port}", timeout=0.2)
                disco.register("other", id=f"m{number}", check=check, static=True)
            wait_until(lambda: found(pair, "too many other lookups"))
            assert threads(pair.sick) <= idle + THREADS_MAX + 4  # other pools may grow

        wait_until(lambda: set(states(pair.peer, "named")) == {"passing"})
        with pair.host.names_hang():
            wait_until(lambda: "critical" in states(pair.peer, "named"))
            assert stops_promptly(pair.sick)

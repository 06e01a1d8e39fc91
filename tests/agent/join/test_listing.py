"""`exec=COMMAND` in `join`, with real agents on loopback."""

import asyncio
import os
import signal
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest

from discoagent.agent.join import listing
from discoagent.agent.join.listing import read_addresses
from discoagent.config.join import CommandEntry
from discoagent.errors import shorten
from tests.agent.busy import sync
from tests.agent.constants import NEVER_ALONE
from tests.agent.harness import DAEMON, own_loopback, scratch_directory, start_agent
from tests.agent.health.test_exec_check import processes_with
from tests.agent.programs import tells_objects
from tests.cli.ctl import ctl
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

# The command runs again after a twentieth of a second.
HASTY = {
    "agent.join.listing.FIRST_PAUSE": 0.05,
    "agent.join.listing.LONGEST_PAUSE": 0.05,
    "agent.health.process_reaper.LOOK_INTERVAL": 0.02,
}
IMPATIENT = "tests.agent.programs.impatient_join"


@pytest.fixture
def directory(monkeypatch):
    with scratch_directory() as made:
        monkeypatch.setenv("TMPDIR", str(made))  # a killed agent leaves its command's home there
        yield made


def script(directory, text):
    """Write a command that counts its runs; return its entry for `join`."""
    path = directory / "list hosts"
    new = directory / "new"
    new.write_text(f"#!/bin/sh\necho >> {directory}/runs\n{text}\n")
    new.chmod(0o755)
    new.replace(path)
    return f"exec='{path}' --token=SECRET"


def runs(directory):
    path = directory / "runs"
    return len(path.read_text()) if path.exists() else 0


def members(agent):
    with agent.raw() as asker:
        return {node for node, state in asker.states().items() if state == "alive"}


def warnings(agent):
    """Return the warnings, without those that any agent may log on a busy machine."""
    busy = ("serving alone", "this agent is overloaded", "the lookup of the group")
    return [it for it in agent.lines if "warning: " in it and all(text not in it for text in busy)]


@pytest.mark.quick
def test_it_joins_the_printed_host_and_says_so(directory):
    with start_agent(directory, "a") as a:
        entry = script(directory, f'echo "{a.bind}"; echo "$1" > {directory}/argument')
        with start_agent(directory, "b", join=[entry], constants=NEVER_ALONE) as b:
            status = b.status()
            assert members(b) == {"a", "b"}
            shown = ctl("--socket", b.socket, "status").out
            examined = ctl("--socket", b.socket, "doctor").out

    name = f"exec={directory}/list (hidden)"  # the space may begin an argument
    assert not status["alone"]
    assert status["join"] == [{"source": name, "found": 1, "addresses": [a.bind], "error": None}]
    assert f"{name} has found {a.bind}" in shown
    assert f"it printed 1 address ({a.bind})" in " ".join(examined.split())
    assert (directory / "argument").read_text() == "--token=SECRET\n"
    assert "SECRET" not in shown + examined + "".join(b.lines)


def test_a_host_that_comes_later_is_found_and_then_the_command_rests(directory):
    entry = script(directory, f"cat {directory}/hosts")
    (directory / "hosts").touch()
    with start_agent(directory, "b", join=[entry], constants=HASTY) as b:
        assert b.status()["alone"]
        assert "unless this is the first host" in {it[0]: it[3] for it in b.findings()}["join"]
        with start_agent(directory, "a") as a:
            (directory / "hosts").write_text(a.bind)
            wait_until(lambda: members(b) == {"a", "b"} and not b.status()["alone"])
            joined = runs(directory)
            assert b.findings() == []
            with start_agent(directory, "c", join=[a.bind]) as c:  # takes many pauses
                sync(c)  # only a connected peer gets the farewell
                assert runs(directory) <= joined + 1
                for leaving in (a, c):
                    ctl("--socket", leaving.socket, "leave")
                    assert leaving.wait() == 0  # a kill could discard the farewell
            wait_until(lambda: runs(directory) > joined + 2)
        assert warnings(b) == []


def test_a_byte_order_mark_may_be_anywhere(directory):
    with start_agent(directory, "a") as a:
        entry = script(directory, f"echo; printf '\\357\\273\\277{a.bind}'")
        with start_agent(directory, "b", join=[entry], constants=NEVER_ALONE) as b:
            assert members(b) == {"a", "b"}


def test_the_default_port_is_that_of_bind(directory):
    with start_agent(directory, "a", bind=f"{own_loopback()}:0") as a:
        host, port = a.bind.split(":")
        other = "127.200." + host.split(".", 2)[2]
        entry = script(directory, f"echo {host} {other}")
        bind = f"{other}:{port}"
        with start_agent(directory, "b", bind=bind, join=[entry], constants=NEVER_ALONE) as b:
            assert members(b) == {"a", "b"}


MARK = f"613.{os.getpid()}"
FORKS = f"sleep {MARK} & setsid sleep {MARK} &"
DEEP = "/a" * 1_100  # beyond the recursion limit of Python
TOO_LONG = "it had not ended within 0.2 s"


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        (f"{FORKS} echo waiting >&2; wait", f"{TOO_LONG}: waiting"),
        (f"{FORKS} printf 'no\\nrole' >&2; exit 3", "it failed (exit code 3): no role"),
        ("kill -KILL $$", "it failed (ended by SIGKILL)"),
        (f"{FORKS} yes 127.0.0.1:1", "it printed more than 64 KiB"),
        ("yes >&2", f"{TOO_LONG}: y y"),
        (r"printf '<html> \033[2J \377\0'", "no usable addresses (3 in all): '<html>'"),
        ("echo 192.0.2.1", "cannot reach `bind`, which is a loopback address"),
    ],
    ids=["hangs", "fails", "killed", "too much", "too many errors", "garbage", "out of reach"],
)
def test_a_bad_command_gives_one_warning_and_leaves_no_process(directory, text, cause):
    entry = script(directory, f"[ -e {directory}/mended ] && exit; {text}")
    program = IMPATIENT if TOO_LONG in cause else DAEMON
    with start_agent(
        directory, join=[entry], program=program, constants=HASTY, ready=False
    ) as agent:
        wait_until(lambda: runs(directory) >= 3)
        agent.wait_ready()
        (warning,) = warnings(agent)
        assert cause in warning
        assert f"exec={directory}/list hosts" in warning
        assert agent.status()["join"][0]["error"].removesuffix(": (hidden)") in warning
        assert cause in {it[0]: it[2] for it in agent.findings()}["join"]

        (directory / "mended").touch()
        wait_until(lambda: agent.status()["join"][0]["error"] is None)
        wait_until(lambda: not processes_with(MARK))


@pytest.mark.parametrize(
    ("content", "cause"),
    [(None, "No such file or directory"), ("#!/bin/sh\r\n", "from CRLF to LF")],
)
def test_a_command_that_cannot_be_run(directory, content, cause):
    if content:
        (directory / "hosts").write_text(content)
        (directory / "hosts").chmod(0o755)
    with start_agent(directory, join=[f"exec={directory}/hosts"], ready=False) as agent:
        assert cause in agent.logged("cannot run it: ")


def test_a_home_that_is_too_deep_to_remove_is_no_failure(directory):
    entry = script(directory, f'[ -e {directory}/deep ] || mkdir -p {directory}/deep "$HOME{DEEP}"')
    try:
        with start_agent(directory, join=[entry], constants=HASTY, ready=False) as agent:
            wait_until(lambda: runs(directory) >= 2 or agent.process.poll())
            assert agent.stop() == 0
    finally:
        subprocess.run(["rm", "-rf", *directory.glob("discoagent-join-*")], check=True)


def test_good_words_count_beside_bad_ones_and_outlast_failures(directory):
    entry = script(directory, "echo 'what?' 127.0.0.1:1")
    with start_agent(directory, join=[entry], constants=HASTY, ready=False) as agent:
        agent.logged("no usable addresses (1 in all)")
        for text, cause in (("exit 1", "exit code 1"), ("echo ? !", "2 in all")):
            script(directory, text)
            wait_until(lambda cause=cause: cause in agent.status()["join"][0]["error"])
            assert agent.status()["join"][0]["addresses"] == ["127.0.0.1:1"]

        script(directory, "true")
        wait_until(lambda: agent.status()["join"][0]["found"] == 0)
        assert len(warnings(agent)) == 2


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_it_ends_with_the_agent(directory, monkeypatch, number):
    entry = script(directory, f"sleep {MARK} & env > {directory}/env; sleep {MARK}")
    monkeypatch.setenv("NOTIFY_SOCKET", str(directory / "notify"))
    monkeypatch.setenv("AWS_REGION", "north")
    with start_agent(directory, join=[entry], program="discoagent.agent.__main__") as agent:
        wait_until(lambda: len(processes_with(f"sleep {MARK}")) == 2)
        lines = (directory / "env").read_text().splitlines()
        environment = dict(it.split("=", 1) for it in lines if "=" in it)
        home = Path(environment["HOME"])
        assert (home.parent, home.stat().st_mode & 0o777) == (directory, 0o700)
        assert (environment["AWS_REGION"], environment.get("NOTIFY_SOCKET")) == ("north", None)

        agent.stop(number)
        wait_until(lambda: not processes_with(MARK))
        assert home.exists() == (number == signal.SIGKILL)


def test_a_reload_adds_retries_and_removes_it_and_a_check_never_runs_it(directory):
    config = directory / "agent.toml"
    config.write_text("")
    entry = script(directory, "exit 1")
    with (
        start_agent(directory, "a") as a,
        start_agent(directory, "b", arguments=["--config", str(config)]) as b,
        b.raw() as asker,
    ):
        config.write_text(f'join = ["{entry}", "{a.bind}"]')
        asker.ask("reload", dry_run=True)
        assert (b.status()["join"], runs(directory)) == ([], 0)
        asker.ask("reload")
        b.logged("exit code 1")
        wait_until(lambda: members(b) == {"a", "b"})

        script(directory, f"sleep {MARK}")
        asker.ask("reload")
        wait_until(lambda: processes_with(MARK))

        config.write_text("")
        asker.ask("reload")
        wait_until(lambda: not processes_with(MARK))
        assert b.status()["join"] == []


def test_the_pauses_double_without_a_peer_and_begin_anew_after_one():
    pauses, had_peer = [], [False] * 7 + [True, False]

    class Timed(listing.Listing):
        async def _run_once(self):
            return None

        async def _take(self, _):
            pass

        async def _rest(self, pause):
            pauses.append(pause)
            return had_peer.pop(0)

    async def story():
        agent = SimpleNamespace(loop=asyncio.get_running_loop())
        with pytest.raises(IndexError):
            await Timed(CommandEntry(("true",)), agent, lambda: None)._task

    asyncio.run(story())
    assert pauses == [2, 4, 8, 16, 32, 60, 60, 60, 2, 4]


def test_a_closed_listing_does_not_run_its_command_again():
    made = []

    class Counted(listing.Listing):
        async def _run_once(self):
            made.append(None)

        async def _take(self, _):
            pass

    async def story():
        agent = SimpleNamespace(loop=asyncio.get_running_loop(), peers=lambda: 0)
        source = Counted(CommandEntry(("true",)), agent, lambda: None)
        await asyncio.sleep(0)
        source.reloaded()  # ends the pause
        source.close()
        await asyncio.sleep(0)

    asyncio.run(story())
    assert len(made) == 1


def test_the_forms_of_addresses():
    good = ["10.0.0.1", "10.0.0.2:7900", "fd00::1", "[fd00::2]", "[fd00::3]:7900", "10.0.0.1:7800"]
    bad = ["0.0.0.0", "10.0.0.1:0", "10.0.0.256", "tcp://10.0.0.1", '"10.0.0.1",', "10.0.0.0/8"]
    printed = read_addresses([*bad, *good], 7800)

    assert printed.addresses == [
        *("10.0.0.1:7800", "10.0.0.2:7900"),
        *("[fd00::1]:7800", "[fd00::2]:7800", "[fd00::3]:7900"),
    ]
    assert len(printed.skipped) == len(bad)


@pytest.mark.parametrize("word", ["[", "]", '"10.0.0.1",', "10.0.0.256", "x" * 80 + "!", "a:b"])
def test_a_complaint_quotes_the_word_as_it_was_printed(word):
    (complaint,) = read_addresses([word], 7800).skipped

    assert complaint.startswith(shorten(word))
    assert "7800" not in complaint


def test_an_agent_without_sources_builds_none_and_has_no_udp_socket(directory):
    with start_agent(directory, program=tells_objects.__name__) as agent:
        assert (agent.status()["join"], agent.findings()) == ([], [])
        modules = tells_objects.built_modules(agent)
        sockets = {os.readlink(it) for it in Path(f"/proc/{agent.pid}/fd").iterdir() if it.exists()}
        tables = "".join(Path(f"/proc/net/{it}").read_text() for it in ("udp", "udp6"))

    assert "discoagent.agent.incarnation" in modules
    assert [it for it in modules if it.startswith("discoagent.agent.join")] == []
    assert not sockets & {f"socket:[{line.split()[9]}]" for line in tables.splitlines()}

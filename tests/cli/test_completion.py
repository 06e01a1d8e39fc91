"""`completion` in real shells: the line after TAB, with and without an agent."""

import os
import pty
import re
import select
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from discoagent.cli import completion, main
from discoagent.cli.app import COMMANDS
from discoagent.cli.command import COMPLETE_VARIABLE, GlobalOptions
from discoagent.client import Disco
from tests.agent.harness import scratch_directory
from tests.cli.agents import Agent
from tests.cli.ctl import ANSWER_SECONDS, Ask, ctl, environment
from tests.processes import write_discoctl
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

ROOT = str(Path(__file__).parents[2])
START = {
    "bash": (["bash", "--norc", "--noprofile", "-i"], ". ./script"),
    "zsh": (["zsh", "-f", "-i"], "autoload -U compinit && compinit -u -D && . ./script"),
    "fish": (["fish", "--no-config", "-i"], "source ./script"),
}
# Asked for words it is discoctl; run by the line that TAB made it shows its arguments.
SHOW_ARGUMENTS = """[ -n "$_DISCOCTL_COMPLETE" ] || { printf '<%s>' "$@"; echo " end"; exit; }"""
SHELLS = [
    pytest.param(name, marks=pytest.mark.skipif(not shutil.which(name), reason=f"no {name} here"))
    for name in START
]


@pytest.fixture(scope="module")
def agent() -> Iterator[Agent]:
    """Run one agent with two services and a topic for all tests of this file."""
    with scratch_directory() as directory, Agent("node-a", directory) as agent:
        agent.start()
        with Disco(agent.socket, timeout=ANSWER_SECONDS) as disco:
            disco.register("web", id="web-80", port=80, static=True)
            disco.register("worker", static=True)
            disco.track("lobby", "alice", static=True)
        yield agent


class Shell:
    """A shell at a terminal, in which a test types."""

    def __init__(self, name: str, directory: Path, socket: str) -> None:
        write_discoctl(directory, SHOW_ARGUMENTS)
        (directory / "script").write_text(ctl("completion", name).out)
        variables = {
            "PATH": f"{directory}:{os.environ['PATH']}",
            "PYTHONPATH": ROOT,
            "DISCO_SOCKET": socket,
            "HOME": str(directory),
            "XDG_RUNTIME_DIR": str(directory),  # or fish leaves a directory in /tmp
            "TERM": "dumb",
            "PS1": "",
        }
        argv, setup = START[name]
        self.seen = ""  # not looked at yet
        self._terminal, end = pty.openpty()
        self._process = subprocess.Popen(
            ["setsid", "--ctty", *argv],
            stdin=end,
            stdout=end,
            stderr=end,
            env=environment(**variables),
            cwd=directory,
        )
        os.close(end)
        self.type(f"{setup}; discoctl ready\r")

    def type(self, text: str) -> None:
        """Type these characters."""
        os.write(self._terminal, text.encode())

    def wait_for(self, text: str) -> str:
        """Wait until the terminal shows this text; return the text before it."""
        deadline = time.monotonic() + ANSWER_SECONDS
        while text not in self.seen:
            left = max(deadline - time.monotonic(), 0)
            if not select.select([self._terminal], [], [], left)[0]:
                raise AssertionError(f"no {text!r} in {self.seen!r}")
            self.seen += os.read(self._terminal, 65536).decode(errors="replace")
        before, _, self.seen = self.seen.partition(text)
        return before

    def completed(self, typed: str) -> list[str]:
        """Return the arguments of the line after TAB."""
        self.type(f"discoctl {typed}\t\r")
        return re.findall("<([^<>]*)>", self.wait_for(" end").rpartition("\n")[2])

    def close(self) -> None:
        """Kill the shell."""
        self._process.kill()
        self._process.wait()
        os.close(self._terminal)


@pytest.fixture(params=SHELLS)
def shell(request: pytest.FixtureRequest, agent: Agent, tmp_path: Path) -> Iterator[Shell]:
    """Start each shell that is installed."""
    shell = Shell(request.param, tmp_path, agent.socket)
    try:
        shell.wait_for("<ready> end")
        yield shell
    finally:
        shell.close()


def test_words_and_names(shell: Shell) -> None:
    """Commands, options, values, services, nodes and instances are completed, even after an `@`.

    The names of the agent appear only if it answers quickly, so the test repeats TAB until they do.
    """
    assert shell.completed("ser") == ["services"]
    assert shell.completed("list --lim") == ["list", "--limit"]
    assert shell.completed("completion ba") == ["completion", "bash"]
    assert shell.completed("list --sort=po") == ["list", "--sort=port"]
    for typed, completed in (
        ("list --node=", "--node=node-a"),
        ("list -o jsonl wo", "worker"),
        ("list --node n", "node-a"),
        ("traffic pause wo", "worker"),
        ("traffic weight web 5 --node n", "node-a"),
        ("broadcast lo", "lobby"),
        ("listen cache lo", "lobby"),
        ("get web/", "web/web-80@node-a"),
        ("get web/web-80@no", "web/web-80@node-a"),
    ):
        expected = [*typed.split()[:-1], completed]
        wait_until(lambda: shell.completed(typed) == expected)  # noqa: B023 - called at once


@pytest.mark.quick
def test_files_where_files_are_meant(shell: Shell, tmp_path: Path) -> None:
    """Files are completed for options that take a path, and in the CMD of `run`."""
    (tmp_path / "some-file").touch()

    assert shell.completed("--socket some-f") == ["--socket", "some-file"]
    assert shell.completed("run web -- some-f") == ["run", "web", "--", "some-file"]


def test_without_an_agent(
    no_agent: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Commands, options and values are completed; names are not, and no error is printed."""
    monkeypatch.setenv("DISCO_SOCKET", no_agent)
    monkeypatch.setenv("COMP_WORDBREAKS", " @=:")
    monkeypatch.setenv(COMPLETE_VARIABLE, "bash_complete")

    def completed(line: str) -> list[str]:
        monkeypatch.setenv("COMP_LINE", f"discoctl {line}")
        code = completion.answer(main, COMPLETE_VARIABLE, GlobalOptions())
        out, err = capsys.readouterr()
        assert (code, err) == (0, "")
        return out.split()

    assert completed("list ") == []
    assert set(completed("")) == {f"plain,{name}" for name in COMMANDS}
    assert completed("list --output=j") == ["plain,json", "plain,jsonl"]
    assert completed("nonsense --bogus=1 list --lim") == []
    monkeypatch.setenv(COMPLETE_VARIABLE, "tcsh_complete")
    assert completion.answer(main, COMPLETE_VARIABLE, GlobalOptions()) == 1


@pytest.mark.parametrize("shell", START)
def test_the_script(shell: str, ask: Ask) -> None:
    """The script goes to stdout and needs no agent; an unknown shell is an error."""
    answer = ask("completion", shell)

    assert (answer.code, answer.err) == (0, "")
    assert "_DISCOCTL_COMPLETE" in answer.out
    wrong = ask("completion", "csh")
    assert (wrong.code, wrong.out) == (2, "")
    assert "expected bash, zsh or fish, not 'csh'" in wrong.err

"""What the command of `run` and `track` inherits, compared with the same command under `env`."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.cli.agents import Agent
from tests.cli.ctl import ANSWER_SECONDS, ARGV, environment

pytestmark = pytest.mark.thorough

# Starts its arguments with much that is not the default.
UNUSUAL = """
import os, resource, signal, sys
for number in (signal.SIGPIPE, signal.SIGXFSZ):
    signal.signal(number, signal.SIG_DFL)
for number in (signal.SIGHUP, signal.SIGINT, signal.SIGCHLD, signal.SIGTTOU):
    signal.signal(number, signal.SIG_IGN)
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1, signal.SIGURG})
os.dup2(os.open("/dev/zero", os.O_RDONLY), 7)
os.close(0)
os.umask(0o027)
resource.setrlimit(resource.RLIMIT_NOFILE, (100, 200))
os.execve(sys.argv[1], sys.argv[1:], {"PATH": os.defpath, "no.identifier": "1", "EMPTY": ""})
"""
# Not a shell, which would reset some of it.
SHOWN = """
function show(file, wanted) { while ((getline line < file) > 0) if (line ~ wanted) print line }
BEGIN {
    show("/proc/self/status", "^(SigBlk|SigIgn|Umask|NSpgid|NSsid)")
    show("/proc/self/limits", "")
    for (name in ENVIRON) print name "=" ENVIRON[name]
}
"""


def output(*argv: str, **variables: str) -> str:
    """Return what a command prints, which has to succeed."""
    return subprocess.run(
        argv,
        env=environment(**variables),
        stdout=subprocess.PIPE,
        text=True,
        timeout=ANSWER_SECONDS,
        check=True,
    ).stdout


@pytest.fixture
def run(no_agent: str) -> list[str]:
    """Return the words before a command that `run` starts."""
    return [*ARGV, "run", "web", "--socket", no_agent, "-q", "--"]


def test_signals_limits_and_environment(run: list[str]) -> None:
    """Without a locale, too, for which Python sets LC_CTYPE."""
    bare, wrapped = (
        sorted(output(sys.executable, "-c", UNUSUAL, *words, "awk", SHOWN).splitlines())
        for words in (["/usr/bin/env"], run)
    )

    assert "Umask:\t0027" in bare
    assert wrapped == bare


def test_the_locale_c(run: list[str]) -> None:
    """Python replaces it for itself alone."""
    assert output(*run, "printenv", "LC_CTYPE", LC_CTYPE="C", LC_ALL="") == "C\n"


def test_sigpipe_can_be_ignored(run: list[str]) -> None:
    """As the manual advises: Python cannot tell whether it was ignored before its own start."""
    ignoring = ["env", "--ignore-signal=PIPE"]

    assert output(*run, *ignoring, "sh", "-c", "kill -PIPE $$; echo alive") == "alive\n"


@pytest.mark.parametrize("words", ["run web", "track room alice"])
def test_descriptors(words: str, a: Agent) -> None:
    """Those that were open are open, a closed stdin is closed, and the wrapper adds none."""
    bare, wrapped = (
        output(sys.executable, "-c", UNUSUAL, *before, "ls", "/proc/self/fd").split()
        for before in (["/usr/bin/env"], [*ARGV, *words.split(), "--socket", a.socket, "-q", "--"])
    )

    assert "7" in bare
    assert wrapped == bare


def test_variables_that_name_the_process(run: list[str]) -> None:
    """Sockets and the watchdog of systemd pass to CMD, unless they are another process's."""
    shown = ["sh", "-c", 'echo $$ $LISTEN_PID $WATCHDOG_PID "$LISTEN_PIDFDID"']
    ours = 'export LISTEN_PID=$$ WATCHDOG_PID=$$ LISTEN_PIDFDID=9; exec "$@"'
    pid, *named = output("sh", "-c", ours, "sh", *run, *shown).split()
    _, *foreign = output(*run, *shown, LISTEN_PID="1", WATCHDOG_PID="1", LISTEN_PIDFDID="9").split()

    assert named == [pid, pid]
    assert foreign == ["1", "1", "9"]


def test_a_script_without_an_interpreter_line(run: list[str], tmp_path: Path) -> None:
    """It is run by the shell, although a program of its name comes later in PATH."""
    script = tmp_path / "true"
    script.write_text('echo "$0" "$@"\n')
    script.chmod(0o755)

    assert output(*run, "true", "a", PATH=f"{tmp_path}:/usr/bin") == f"{script} a\n"

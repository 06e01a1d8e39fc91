"""The library and the programs on a simulated macOS and Windows."""

import re
import subprocess
import sys

import pytest

from tests.house.project import PACKAGE, ROOT
from tests.waiting import DEADLINE

pytestmark = pytest.mark.thorough

EACH_SYSTEM = pytest.mark.parametrize("platform", ["darwin", "win32"])


def run(platform, code, *arguments):
    program = f"from tests.portability.simulation import simulate; simulate({platform!r})\n{code}"
    argv = [sys.executable, "-c", program, *arguments]
    done = subprocess.run(
        argv, cwd=ROOT, capture_output=True, text=True, timeout=DEADLINE, check=False
    )
    assert "Traceback" not in done.stderr, done.stderr
    return done


@EACH_SYSTEM
def test_every_public_module_imports(platform):
    reference = (PACKAGE / "manual/python.md").read_text()
    modules = re.findall(r"(?m)^\| `(discoagent(?:\.\w+)*)` \|", reference)
    assert {"discoagent", "discoagent.testing", "discoagent.adapters.phoenix"} < {*modules}

    assert run(platform, "\n".join(f"from {it} import *" for it in modules)).returncode == 0


@EACH_SYSTEM
def test_an_application_starts_and_stops(platform):
    done = run(platform, "from tests.portability.application import main; main()")

    assert (done.returncode, done.stdout) == (0, "stopped\n")


@pytest.mark.parametrize(
    ("module", "words", "code"),
    [
        ("agent.command", "--bind 127.0.0.1:0", 2),
        ("doors.http.__main__", "--config /dev/null --listen 127.0.0.1:0", 2),
        ("cli", "dev", 3),
        ("cli", "run web -- true", 3),
        ("cli", "list", 3),
    ],
)
def test_a_program_says_that_it_needs_linux(module, words, code):
    done = run("darwin", f"from discoagent.{module} import main; main()", *words.split())

    (line,) = done.stderr.splitlines()
    assert (done.returncode, "the agent needs Linux" in line) == (code, True)


@pytest.mark.parametrize(
    ("words", "shown"),
    [("manual python", "On macOS and Windows"), ("--help", "deregister"), ("version", "discoctl")],
)
def test_commands_that_need_no_agent_work(words, shown):
    done = run("darwin", "from discoagent.cli import main; main()", *words.split())

    assert (done.returncode, done.stderr, shown in done.stdout) == (0, "", True)

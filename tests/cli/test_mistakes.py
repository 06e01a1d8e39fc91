"""`mistakes.txt`: what a user gets for each of more than a hundred mistakes.

To write the answers of today into the file, so that they can be read as a whole:

    ACCEPT=1 pytest -n 0 tests/cli/test_mistakes.py
"""

import io
import os
import re
import shlex
from collections.abc import Iterator
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path
from typing import NamedTuple

import pytest

from discoagent.agent.command import main as discoagent
from discoagent.cli import main as discoctl
from discoagent.client import Disco
from tests.agent.users import as_user
from tests.cli.agents import Pair, clear
from tests.processes import isolated
from tests.waiting import DEADLINE, wait_until

FILE = Path(__file__).with_name("mistakes.txt")
NOBODY = 65_534
CHANGING = r"(?<=begins at )[^;]+|(?<=now it is )\S+|(?<=last seen )\S+(?= s ago)|(?<=\(pid )[^)]+"
_prompt = re.compile(r"(nobody)?\$ (.*)")


class Mistake(NamedTuple):
    """A command with its former answer. `user` is "" for that of the agent."""

    user: str
    line: str
    answer: str


def read(text: str) -> Iterator[str | Mistake]:
    """Yield the commands of the file, and the lines between them."""
    lines = text.splitlines()
    while lines:
        line = lines.pop(0)
        found = _prompt.fullmatch(line)
        if found is None:
            yield line
            continue
        answer = []
        while lines and re.match(r"\d| {5}", lines[0]):
            answer.append(lines.pop(0))
        yield Mistake(found[1] or "", found[2], "\n".join(answer))


def answer(line: str) -> str:
    """Run a command line in this process; return its exit code and all that it printed."""
    words = shlex.split(line)
    own = dict(word.split("=", 1) for word in words if re.match(r"DISCO_\w+=", word))
    program, *args = words[len(own) :]
    said = io.StringIO()
    with pytest.MonkeyPatch.context() as patch, redirect_stdout(said), redirect_stderr(said):
        for name, value in own.items():
            patch.setenv(name, value)
        if program == "discoctl":
            code = discoctl.main(args, standalone_mode=False)
        else:
            patch.setenv("DISCOAGENT_STATE_DIR", "/nonexistent")
            with pytest.raises(SystemExit) as ended:
                discoagent.main(isolated(*args), prog_name="discoagent")
            code = ended.value.code
    text = said.getvalue().rstrip().replace("\n", "\n     ")
    text = re.sub(rf"\buid {os.geteuid()}\b", "uid 0", text)
    return re.sub(CHANGING, "...", f"{code!s:<4} {text}")


HERE = ("web --port 8080 --static", "web --port 8081 --static", "api --port 80 --static")
THERE = ("db --port 5432 --static", "cache --port 1 --static", "cache --port 2 --static")


@pytest.fixture
def registered(pair: Pair, disco: Disco) -> Iterator[None]:
    """Register the instances of which the file speaks."""
    for agent, instances in zip(pair, ((*HERE, "job --ttl 1h"), THERE), strict=True):
        for words in instances:
            assert answer(f"discoctl register {words} --socket {agent.socket}").startswith("0 ")
    wait_until(lambda: len(disco.list("db", "cache")) == len(THERE))
    socket = Path(pair[0].socket)
    mode = socket.stat().st_mode
    socket.chmod(0o666)  # for the other user
    yield
    socket.chmod(mode)
    with Disco(pair[1].socket, timeout=DEADLINE) as there:
        clear(there)


@pytest.mark.usefixtures("present_in_time")
def test_mistakes(registered: None) -> None:
    """Each has its exit code and one line; only a filter is printed below its error."""
    parts = list(read(FILE.read_text(encoding="utf-8")))
    foreign = [it.line for it in parts if isinstance(it, Mistake) and it.user]
    answers = {}
    if os.geteuid() == 0:
        answers = dict(
            zip(foreign, as_user(NOBODY, lambda: list(map(answer, foreign))), strict=True)
        )
    lines = []
    for part in parts:
        if isinstance(part, Mistake):
            known = answers.get(part.line, part.answer) if part.user else answer(part.line)
            lines += [f"{part.user}$ {part.line}", known]
        else:
            lines.append(part)
    found = "\n".join([*lines, ""])
    if os.environ.get("ACCEPT"):
        FILE.write_text(found, encoding="utf-8")
    assert found.splitlines() == FILE.read_text(encoding="utf-8").splitlines()


def test_each_answer_is_one_line() -> None:
    """It names the program, and does not ask the user to read more."""
    for part in read(FILE.read_text(encoding="utf-8")):
        if isinstance(part, Mistake):
            assert re.match(r"\d+ +(discoctl|discoagent): .", part.answer), part
            assert part.answer.count("\n") == (2 if "filter: column" in part.answer else 0), part

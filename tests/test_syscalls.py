"""discoagent works on a Python that was built with old headers."""

import os
import re
import select
import subprocess

import pytest

from discoagent import syscalls
from discoagent.client import Disco
from discoagent.model.check import Check
from tests.agent.harness import scratch_directory, start_agent
from tests.cli.ctl import ctl
from tests.house.project import python_files, shown
from tests.waiting import DEADLINE

# Names that `os` and `signal` lack if Python was built for Linux 3.10 and glibc 2.17.
OPTIONAL = (
    r"pidfd_\w+|P_PIDFD|PIDFD_\w+|memfd_create|MFD_\w+|copy_file_range|getrandom|GRND_\w+|RWF_\w+"
    r"|statx|STATX_\w+|CLONE_NEW(CGROUP|TIME)"
)
SITECUSTOMIZE = f"""
import os, re, signal
for module in (os, signal):
    for name in filter(re.compile({OPTIONAL!r}).fullmatch, dir(module)):
        delattr(module, name)
"""


@pytest.fixture
def old_headers(monkeypatch, tmp_path):
    """Remove the optional names, here and in `discoctl`."""
    for name in filter(re.compile(OPTIONAL).fullmatch, dir(os)):
        monkeypatch.delattr(os, name)
    (tmp_path / "sitecustomize.py").write_text(SITECUSTOMIZE)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)


def test_no_other_module_uses_an_optional_name():
    uses = re.compile(rf"\b(os|signal)(\.| import .*\b)({OPTIONAL})\b").search
    files = [*python_files("discoagent"), *python_files("tests")]

    assert [shown(it) for it in files if uses(it.read_text())] == ["discoagent/syscalls.py"]


@pytest.mark.usefixtures("old_headers")
def test_a_pidfd_reports_the_end_of_its_process():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        pidfd = syscalls.pidfd_open(process.pid)
        assert not os.get_inheritable(pidfd)
        assert select.select([pidfd], [], [], 0)[0] == []

    assert select.select([pidfd], [], [], DEADLINE)[0] == [pidfd]
    os.close(pidfd)
    with pytest.raises(ProcessLookupError):
        syscalls.pidfd_open(process.pid)


@pytest.mark.usefixtures("old_headers")
def test_a_memory_file():
    with syscalls.memory_file("events") as file:
        file.write(b"text")
        file.seek(0)
        assert file.read() == b"text"
        assert not os.get_inheritable(file.fileno())


@pytest.mark.usefixtures("old_headers")
def test_the_agent_and_discoctl_work():
    """An `exec` check passes, `watch` feeds a command, and an instance ends with its process."""
    with (
        scratch_directory() as directory,
        start_agent(directory, program="tests.agent.programs.old_headers") as agent,
        Disco(agent.socket, timeout=DEADLINE) as disco,
        subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process,
    ):
        disco.register("web", pid=process.pid, check=Check.exec(["true"], timeout=DEADLINE))
        disco.wait("web", timeout=DEADLINE)
        fed = ctl("--socket", agent.socket, "watch", "web", "--count", "0", "--", "cat")
        assert (fed.code, fed.lines[0]["kind"]) == (0, "added"), fed.err

        with disco.watch("web") as watch:
            events = iter(watch)
            assert [next(events).kind, next(events).kind] == ["added", "synced"]
            process.kill()
            assert next(events).cause == "exit:SIGKILL"

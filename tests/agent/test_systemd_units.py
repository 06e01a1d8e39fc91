"""The systemd units, as far as they can be judged without booting them."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.house.project import ROOT

UNIT = ROOT / "systemd" / "discoagent.service"
EXECUTABLE = re.compile(r"/opt/discoagent/bin/[a-z-]+")


def option(name: str) -> list[str]:
    """Return every value that the unit gives an option, in order."""
    lines = UNIT.read_text(encoding="utf-8").splitlines()
    return [line.partition("=")[2] for line in lines if line.partition("=")[0] == name]


@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="no systemd-analyze here")
@pytest.mark.skipif(
    os.geteuid() != 0 and not os.path.isdir("/run/systemd"), reason="missing: /run/systemd"
)
@pytest.mark.parametrize("path", sorted(UNIT.parent.glob("*.service")), ids=lambda it: it.stem)
def test_systemd_accepts_the_unit(tmp_path: Path, path: Path) -> None:
    """`verify` exits 0 on unknown keys too: its output must be empty."""
    text, found = EXECUTABLE.subn("/bin/true", path.read_text(encoding="utf-8"))
    assert found or path.stem == "haproxy-discoagent"
    unit = tmp_path / path.name.replace("@", "@web")
    unit.write_text(text, encoding="utf-8")
    ran = subprocess.run(
        ["systemd-analyze", "verify", "--man=no", str(unit)],
        # Without /etc, which may have the drop-ins of an installed agent.
        env=os.environ | {"SYSTEMD_UNIT_PATH": "/usr/lib/systemd/system:/lib/systemd/system"},
        capture_output=True,
        text=True,
        timeout=30,
        check=False,
    )

    assert (ran.returncode, ran.stdout, ran.stderr) == (0, "", "")


def shell_of_the_registering_unit(key: str) -> str:
    """Return a script as the shell gets it from systemd."""
    text = UNIT.with_name("discoagent-register@.service").read_text(encoding="utf-8")
    (script,) = re.findall(rf"(?m)^{key}=-?/bin/sh -c '(.*)'$", text.replace("\\\n", " "))
    escapes = {"$$": "$", "%%": "%", "%i": "web", "\\\\": "\\"}
    return re.sub("|".join(map(re.escape, escapes)), lambda it: escapes[it[0]], script)


@pytest.mark.skipif(not shutil.which("shellcheck"), reason="missing: shellcheck")
@pytest.mark.parametrize("key", ["ExecStart", "ExecStop"])
def test_shellcheck_accepts_the_registering_unit(key):
    script = shell_of_the_registering_unit(key)
    checker = ["shellcheck", "--norc", "--shell=sh", "-"]
    ran = subprocess.run(checker, input=script, capture_output=True, text=True, check=False)

    assert (ran.returncode, ran.stdout) == (0, "")


@pytest.mark.parametrize("drain", [None, "", "0", "0s", "0ms", "0.5s", "2s", "soon"])
def test_only_a_drain_starts_python_at_a_stop(drain):
    script = EXECUTABLE.sub("echo", shell_of_the_registering_unit("ExecStop"))
    variables = {"PATH": os.environ["PATH"]} | ({} if drain is None else {"DRAIN": drain})
    printed = subprocess.check_output(["sh", "-c", script], env=variables, text=True)

    assert printed == ("drain-unit -- web\n" if drain in ("0.5s", "2s", "soon") else "")


def test_the_loop_of_the_registering_unit_needs_no_later_command():
    """It keeps running after a rollback."""
    script = shell_of_the_registering_unit("ExecStart")

    assert re.findall(r"[$]discoctl\S* (\S+)", script) == ["register"]


def test_the_needs_of_libzmq() -> None:
    """It aborts the process without these."""
    assert "AF_NETLINK" in option("RestrictAddressFamilies")[0].split()
    assert option("SystemCallFilter")[-1] == "@chown sched_setscheduler"


def test_the_needs_of_the_agent() -> None:
    """It takes its clients' uids from the kernel and reads their start times in /proc."""
    assert option("PrivateUsers") + option("ProtectProc") + option("ProcSubset") == []


def test_a_command_without_memory_ends_alone() -> None:
    """By default systemd stops the whole unit when the kernel kills any process of it."""
    assert option("OOMPolicy") == ["continue"]


@pytest.mark.parametrize("name", ["", "-http", "-dns", "-xds", "-containers"])
def test_an_application_runs_out_of_memory_first(name):
    lines = UNIT.with_stem(f"discoagent{name}").read_text(encoding="utf-8").splitlines()

    assert "OOMScoreAdjust=-200" in lines
    assert any(re.fullmatch(r"MemoryLow=\d+M", it) for it in lines)


def test_a_start_that_must_fail_again_is_not_repeated() -> None:
    """Installation, configuration, permission, conflict: an operator has to solve these first."""
    assert option("RestartPreventExitStatus") == ["1 2 4 6 203"]

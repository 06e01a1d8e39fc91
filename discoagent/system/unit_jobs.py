"""Asks systemd about other units' main processes and pending jobs, by `systemctl`."""

import subprocess
from collections.abc import Sequence
from typing import NamedTuple

SYSTEMCTL_SECONDS = 3.0


class SystemctlError(Exception):
    """`systemctl` has failed, or has not answered in time."""


class SystemctlTimeoutError(SystemctlError):
    """`systemctl` has not answered in time."""


class UnitState(NamedTuple):
    """`sub_state`: such as `running` or `failed`. `main_pid` is 0 without a main process.

    `status` is the line that the unit's program has last sent to systemd.
    """

    sub_state: str
    main_pid: int
    has_job: bool
    status: str = ""


def states(units: Sequence[str]) -> dict[str, UnitState]:
    """Return the state of each unit, by one call."""
    shown = _systemctl("show", "--property=SubState,MainPID,Job,StatusText", "--", *units)
    found = {}
    for unit, block in zip(units, shown.split("\n\n"), strict=False):
        values = dict(line.split("=", 1) for line in block.splitlines())
        pid = int(values.get("MainPID", 0))
        state, status = values.get("SubState", ""), values.get("StatusText", "")
        found[unit] = UnitState(state, pid, bool(values.get("Job")), status)
    if len(found) < len(set(units)):
        raise SystemctlError("systemctl show has left out a unit")
    return found


def main_pid(unit: str) -> int:
    """Return the pid of a unit's main process; 0 if it has none."""
    return int(_property(unit, "MainPID") or 0)


def will_stop(unit: str) -> bool:
    """Return whether a job stops or restarts the unit, or the host shuts down."""
    job = _property(unit, "Job")  # found by its number, because `unit` may be an alias
    for line in _systemctl("list-jobs", "--no-legend", "--full").splitlines():
        match line.split():
            case [number, _, "stop" | "restart", *_] if number == job:
                return True
            case [_, "shutdown.target", "start", *_]:  # DefaultDependencies=no gets no stop job
                return True
            case _:
                continue
    return False


def start_soon(unit: str) -> None:
    """Queue the start of a unit, in place of a stop that is under way."""
    _systemctl("start", "--no-block", "--", unit)


def _property(unit: str, name: str) -> str:
    return _systemctl("show", "--value", f"--property={name}", "--", unit).strip()


def _systemctl(*words: str) -> str:
    try:
        done = subprocess.run(
            ["systemctl", *words],
            capture_output=True,
            text=True,
            timeout=SYSTEMCTL_SECONDS,
            check=False,
        )
    except subprocess.TimeoutExpired as error:
        raise SystemctlTimeoutError(f"systemctl {words[0]} has failed: {error}") from error
    except OSError as error:
        raise SystemctlError(f"systemctl {words[0]} has failed: {error}") from error
    if done.returncode:
        raise SystemctlError(f"systemctl {words[0]} has failed: {done.stderr.strip()}")
    return done.stdout

"""The steps by which `init` and `install-units` change a host.

The commands plan all steps before the first one is performed, so that --dry-run can print them.
"""

import contextlib
import os
import subprocess
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple

from discoagent import paths
from discoagent.cli.views import Column, TableView
from discoagent.errors import DiscoError, Refused
from discoagent.model.cluster_key import ClusterKey, write_new
from discoagent.system import output_files


class InstallStep(NamedTuple):
    """One step: `create`, `update`, `keep` or `remove` a file, or `run` a command."""

    action: str
    target: str
    take: Callable[[], None]


STEPS: TableView[InstallStep] = TableView(
    columns=(Column("ACTION", lambda it: it.action), Column("TARGET", lambda it: it.target)),
    to_json=lambda it: {"action": it.action, "target": it.target},
    name=lambda it: it.target,
    none="no units are installed",
    prose=True,
)


def taken(planned: Iterable[InstallStep], *, dry_run: bool) -> list[InstallStep]:
    """Perform the steps, unless this is a dry run; return them."""
    steps = list(planned)
    for step in [] if dry_run else steps:
        step.take()
    return steps


def is_present(path: Path) -> bool:
    """Return whether a key or a configuration exists. Raises DiscoError if that is unknown."""
    with _denied(), output_files.explained(path, "read"):
        return paths.exists(path)


def key_step(path: Path) -> InstallStep:
    """Plan to make a cluster key, unless the file exists."""
    if is_present(path):
        return unchanged(path)
    return InstallStep("create", str(path), partial(_make_key, path))


def writing(place: Path, text: str) -> InstallStep:
    """Plan to give a file this text, unless it has it."""
    with _denied():
        file = output_files.OutputFile(place, new_mode=0o644)
        former = file.read()
    if former == text.encode():
        return unchanged(place)
    action = "create" if former is None else "update"
    return InstallStep(action, str(place), partial(_write, file, text))


def unchanged(place: Path) -> InstallStep:
    """Plan to keep a file as it is."""
    return InstallStep("keep", str(place), lambda: None)


def removing(place: Path) -> InstallStep:
    """Plan to remove a file or a link."""
    return InstallStep("remove", str(place), partial(_remove, place))


def redirecting(link: Path, target: Path) -> InstallStep:
    """Plan to give a link another target."""
    return InstallStep("update", str(link), partial(_redirect, link, target))


def running(command: list[str]) -> InstallStep:
    """Plan to run a command."""
    return InstallStep("run", " ".join(command), partial(_run, command))


def _make_key(path: Path) -> None:
    _make_directory(path)
    with _denied(), output_files.creating(path, "a key"):
        write_new(path, ClusterKey.new())


def _write(file: output_files.OutputFile, text: str) -> None:
    _make_directory(file.path)
    with _denied():
        file.write(text.encode())


def _make_directory(place: Path) -> None:
    """Make the directories above a file, readable for the units' users under any umask.

    If something else has the name of one, writing the file says so.
    """
    with _denied(), output_files.explained(place):
        for directory in reversed(place.parents):
            with contextlib.suppress(FileExistsError):
                directory.mkdir()
                directory.chmod(0o755)


def _remove(place: Path) -> None:
    """Remove a file if it exists, and the directory of a unit's drop-ins if it is then empty."""
    with _denied(), output_files.explained(place, "removed"):
        place.unlink(missing_ok=True)
    if place.parent.parent.name == "system":
        with contextlib.suppress(OSError):  # it does not exist, or has files of other programs
            place.parent.rmdir()


def _redirect(link: Path, target: Path) -> None:
    """Replace a link by rename, so that it is never missing."""
    new = link.with_name(f".{link.name}.new")
    with _denied(), output_files.explained(link):
        new.unlink(missing_ok=True)
        new.symlink_to(target)
        new.replace(link)


def _run(command: list[str]) -> None:
    try:
        done = subprocess.run(command, capture_output=True, text=True, check=False)
    except FileNotFoundError:
        raise DiscoError(f"{command[0]} was not found: this needs a host with systemd") from None
    if done.returncode:
        message = " ".join(done.stderr.split())
        raise DiscoError(f"`{' '.join(command)}` failed with code {done.returncode}: {message}")


@contextlib.contextmanager
def _denied() -> Iterator[None]:
    """Add the solution to an error about a missing permission."""
    try:
        yield
    except Refused as error:
        if os.geteuid() == 0:
            raise
        message = f"{error.message}; run the command as root, or choose another place"
        raise Refused(message, kind=error.kind) from None

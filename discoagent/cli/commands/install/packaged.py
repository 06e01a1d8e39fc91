"""The plan of `install-units` in the packages, which have their own units, users and man pages.

An earlier installation by pip has left copies of these files in /etc and /usr/local. They would
hide those of the package, so they are removed, and the links to that installation are redirected.
The installation itself stays, because the user's own units may name its programs.
"""

import os
from collections.abc import Collection, Iterator
from pathlib import Path

from discoagent.cli.commands.install import installation as files
from discoagent.cli.commands.install.steps import (
    InstallStep,
    redirecting,
    removing,
    running,
    unchanged,
    writing,
)
from discoagent.system import file_rights, output_files
from discoagent.system.unit_files import AGENT, BOOTED, OWN_UNITS, PACKAGED_UNITS, Unit

PROGRAMS, LOCAL_PROGRAMS = Path("/usr/bin"), "usr/local/bin"


def installation(root: Path, chosen: Collection[str]) -> Iterator[InstallStep]:
    """Plan the `chosen` drop-ins and those already installed, and the move to the package."""
    yield from _redirections(root)  # first, so that no link ever leads to a removed file
    for path in files.shipped():
        place = files.place_of(root, path)
        if _stays(place, root):
            yield unchanged(place)
        elif (text := _text_for(path, root, chosen)) is not None:
            yield writing(place, text)
        elif os.path.lexists(place):
            yield removing(place)
    if files.is_this_host(root):
        # With only a name, it takes the file in /etc if there is one, and else the packaged one.
        yield running(["systemd-tmpfiles", "--create", file_rights.TMPFILES.name])
        if BOOTED.is_dir():
            yield running(["systemctl", "daemon-reload"])


def remains(root: Path) -> Iterator[str]:
    """Yield what still runs the programs of another installation after the move."""
    for name in _program_names():
        local = root / LOCAL_PROGRAMS / name
        if local.is_file() and not local.is_symlink():
            yield f"{local} hides {PROGRAMS / name} of the package; remove it"
        for program in map(Path, Unit(name, root).command[:1]):
            if program.name == name and program.parent not in (PROGRAMS, Path()):
                yield (
                    f"{name}.service still runs {program}, not {PROGRAMS / name}; "
                    f"`systemctl cat {name}` shows the file to change"
                )


def _text_for(path: Path, root: Path, chosen: Collection[str]) -> str | None:
    """Return the text that a shipped file needs in /etc; None if the host needs no copy of it."""
    text = path.read_text(encoding="utf-8")
    if path.suffix == files.DROP_IN:
        return text if path.name in chosen or files.place_of(root, path).exists() else None
    if path.suffix == ".tmpfiles":  # the package's rules give the keys to the default user
        keeps_unit = _stays(root / OWN_UNITS / f"{AGENT}.service", root)
        rules = file_rights.tmpfiles_for(text, files.user_of_agent(root, keeps_unit=keeps_unit))
        return None if rules == text else rules
    return None


def _stays(place: Path, root: Path) -> bool:
    """Return whether this is a mask, or the user's own version of a unit of the package."""
    if files.leads_away(place, root):
        return True
    if place.suffix != ".service" or not os.path.isfile(place):
        return False
    with output_files.explained(place, "read"):
        lines = place.read_text(encoding="utf-8", errors="replace").splitlines()
    if place.name in files.COMPANIONS:  # it names no program of ours, by which to tell pip's copy
        (shipped,) = (it for it in files.shipped() if it.name == place.name)
        return lines != shipped.read_text(encoding="utf-8").splitlines()
    starts = [line for line in lines if line.startswith("ExecStart=")]
    return not lines or any(f"{PROGRAMS}/disco" in line for line in starts)


def _redirections(root: Path) -> Iterator[InstallStep]:
    """Plan to lead the enabling links, and those to the programs, to the files of the package."""
    units = {path.name for path in files.shipped() if path.suffix == ".service"}
    former = {Path("/", OWN_UNITS, it) for it in units if not _stays(root / OWN_UNITS / it, root)}
    for link in sorted((root / OWN_UNITS).glob("*/*")):
        if link.is_symlink() and link.readlink() in former:
            yield redirecting(link, Path("/", PACKAGED_UNITS, link.readlink().name))
    for name in _program_names():
        link = root / LOCAL_PROGRAMS / name
        if link.is_symlink() and link.readlink() != PROGRAMS / name:
            yield redirecting(link, PROGRAMS / name)


def _program_names() -> list[str]:
    doors = (it for it in files.shipped_doors() if it != "proxy")  # that unit runs discoctl
    return ["discoctl", AGENT, *(f"{AGENT}-{door}" for door in doors)]

"""Where the programs of this installation are, and whether a systemd unit can run them."""

import contextlib
import grp
import os
import pwd
import re
import stat
import sys
import sysconfig
from collections.abc import Iterator
from importlib import metadata
from importlib.util import find_spec
from pathlib import Path

from discoagent.system.unit_files import AGENT, HIDDEN

LIBRARIES = ("discoagent", "click", "msgpack", "zmq", "aiohttp", "dns", "h2")
MOVE = "install the package into /opt/discoagent, with a Python outside the home directories"
PACKAGE_PREFIX = "/usr/lib/discoagent"  # the virtual environment of the .deb or .rpm
SPECIAL = re.compile(r"""[\s"'`\\$%;&|<>()*?]""")  # in ExecStart=, or to the shell that it runs


def is_packaged() -> bool:
    """Return whether this program is that of the .deb or .rpm."""
    return sys.prefix == PACKAGE_PREFIX


def directory() -> Path:
    """Return the directory of `discoagent` and `discoctl`.

    The installer's record has it; after `pip install --user` it is not the interpreter's own.
    """
    recorded = []
    with contextlib.suppress(metadata.PackageNotFoundError):
        recorded = [str(it.locate()) for it in metadata.files(AGENT) or () if it.name == AGENT]
    beside = os.path.join(os.path.dirname(os.path.realpath(sys.argv[0])), AGENT)
    for program in (*recorded, beside):
        if os.path.isfile(program):
            return Path(os.path.abspath(program)).parent
    return Path(sysconfig.get_path("scripts"))


def on_host(path: Path, root: Path) -> Path:
    """Return a path as the host of this root sees it."""
    return Path("/", path.relative_to(root)) if path.is_relative_to(root) else path


def obstacle(root: Path, user: str) -> str | None:
    """Return why a unit of this user could not start the programs, with the solution, or None."""
    scripts = directory()
    if special := SPECIAL.search(str(on_host(scripts, root))):
        return f"cannot name {on_host(scripts, root)}, because of the {special[0]!r}; {MOVE}"
    for needed, access in _needs(scripts):
        for path, wanted in _way(needed, access):
            if path != root and root.is_relative_to(path):
                continue  # not a part of that host
            if f"{on_host(path, root)}/".startswith(HIDDEN):
                return (
                    f"has no access to {_hidden(needed, root)} (ProtectHome=, PrivateTmp=); {MOVE}"
                )
            if problem := _denial(path, wanted, user):
                return f"cannot use {on_host(path, root)}, {problem}"
    return None


def _hidden(needed: Path, root: Path) -> Path:
    """Return the last name of a file, by its links, that is hidden from the units."""
    seen = [on_host(path, root) for path, _ in _way(needed, 0)]
    return [it for it in seen if f"{it}/".startswith(HIDDEN)][-1]


def _needs(scripts: Path) -> Iterator[tuple[Path, int]]:
    """Yield the files that the programs need to start, each with its kind of access."""
    yield scripts / AGENT, os.R_OK | os.X_OK
    yield Path(sys.executable), os.X_OK
    if sys.prefix != sys.base_prefix:
        yield Path(sys.prefix, "pyvenv.cfg"), os.R_OK
    yield Path(os.__file__), os.R_OK
    for name in LIBRARIES:
        if (spec := find_spec(name)) and spec.origin:
            yield Path(spec.origin), os.R_OK
            yield Path(spec.origin).parents[1], os.R_OK | os.X_OK  # an import lists it


def _way(target: Path, access: int) -> Iterator[tuple[Path, int]]:
    """Yield each directory and link that the kernel passes to open a file, and then the file."""
    at, left = Path("/"), list(target.parts)
    while left:
        at = Path(os.path.normpath(at / left.pop(0)))
        if os.path.islink(at) and os.path.exists(at):  # one that leads in a circle does not
            yield at, 0
            at, left = at.parent, [*at.readlink().parts, *left]
        else:
            yield at, os.X_OK if left else access


def _denial(path: Path, access: int, user: str) -> str | None:
    """Return why a user in the group of the units lacks this access to a file, or None."""
    try:
        found = path.stat()
    except OSError as error:
        return f"which cannot be opened ({error.strerror}); install the package again"
    shift = 0
    with contextlib.suppress(KeyError):  # the first installation makes group and user
        shift = 3 if found.st_gid == grp.getgrnam(AGENT).gr_gid else shift
    with contextlib.suppress(KeyError):
        shift = 6 if found.st_uid == pwd.getpwnam(user).pw_uid else shift
    if found.st_mode >> shift & access == access:
        return None
    with contextlib.suppress(OSError):
        if os.getxattr(path, "system.posix_acl_access"):
            return None  # the mode does not tell
    return (
        f"whose mode {stat.S_IMODE(found.st_mode):o} excludes the user {user}; "
        "make the installation readable with `chmod -R a+rX`"
    )

"""Checks that other users cannot write to a file, or replace it.

The rule is that of sshd for a user's keys: each directory of the path belongs to root or to this
user, and neither its group nor other users may write to it. Directories above the last one may also
be sticky, such as /tmp: other users cannot replace our files in them. A link is followed if it
belongs to root or to this user. So no path can change between a check and its use.

Nothing but a file is opened: opening a named pipe would block, and reading a device may never end.
"""

import contextlib
import errno
import os
import stat
from pathlib import Path

from discoagent.system import accounts, mounts

LINKS_MAX = 40  # as the kernel follows
_KINDS = {
    stat.S_IFIFO: "a named pipe",
    stat.S_IFSOCK: "a socket",
    stat.S_IFDIR: "a directory",
    stat.S_IFCHR: "a device",
    stat.S_IFBLK: "a device",
    stat.S_IFLNK: "a link",
}

unit_users: set[int] = set()  # also trusted as owners, while root checks a file for that unit


class ExposedError(PermissionError):
    """A path is not safe to use, usually because other users may write to it.

    `problem` describes why, `fix` what to do. `foreign` is a path with the wrong owner, if any.
    """

    def __init__(self, problem: str, fix: str, foreign: str | None = None) -> None:
        super().__init__(errno.EPERM, f"{problem}: {fix}")
        self.problem = problem
        self.fix = fix
        self.foreign = foreign


def check(path: str | Path) -> None:
    """Raise ExposedError if other users may write to a directory or a file, or replace it.

    Raises another OSError if it does not exist or cannot be read.
    """
    if mounts.are_trusted():
        os.stat(os.path.abspath(path))
        return
    here, links = "/", 0
    trusted = {0, os.geteuid(), os.lstat(here).st_uid}  # the owner of / can replace all below
    trusted |= unit_users
    left = _parts(os.path.abspath(path))
    _check_one(here, trusted, last=not left)
    while left:
        there = os.path.normpath(os.path.join(here, left.pop()))  # `here` has no links: .. is safe
        if stat.S_ISLNK(os.lstat(there).st_mode):
            _check_owner(there, trusted)
            links += 1
            if links > LINKS_MAX:
                raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), there)
            target = os.readlink(there)
            left += _parts(target)
            here = "/" if target.startswith("/") else here
        else:
            here = there
        _check_one(here, trusted, last=not left)


def open_file(path: str | Path, flags: int) -> int:
    """Open a file, or create it for this user only. A link is not followed.

    Raises ExposedError if other users may write to its directory, or if it is not a file, else
    OSError like `os.open`.
    """
    _check_place(path)
    return os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC, 0o600)


def check_writable(path: str | Path) -> None:
    """Raise what `open_file` would raise for a file to write, without creating it."""
    _check_place(path)
    directory = os.path.dirname(path)
    for place in (directory, *([path] if os.path.lexists(path) else [])):
        if not os.access(place, os.W_OK):
            code = errno.EROFS if os.statvfs(directory).f_flag & os.ST_RDONLY else errno.EACCES
            raise OSError(code, os.strerror(code), str(place))


def _check_place(path: str | Path) -> None:
    check(os.path.dirname(path))
    check_kind(path, "remove it", follow=False)


def check_kind(path: str | Path, fix: str, *, follow: bool) -> None:
    """Raise ExposedError if there is something other than a file; `follow` a link to it."""
    with contextlib.suppress(FileNotFoundError):
        found = os.stat(path, follow_symlinks=follow)
        if (kind := _KINDS.get(stat.S_IFMT(found.st_mode))) is not None:
            raise ExposedError(f"{path} is {kind}, not a file", fix)


def _parts(path: str) -> list[str]:
    """Return the names in a path, the last one first."""
    return [part for part in reversed(path.split("/")) if part not in ("", ".")]


def _check_owner(path: str, trusted: set[int]) -> os.stat_result:
    found = os.lstat(path)
    if found.st_uid not in trusted:
        raise ExposedError(
            f"{path} belongs to uid {found.st_uid}, neither root nor this agent's user "
            f"(uid {os.geteuid()})",
            "chown it, or name another directory",
            path,
        )
    return found


def _check_one(directory: str, trusted: set[int], *, last: bool) -> None:
    found = _check_owner(directory, trusted)
    mode = stat.S_IMODE(found.st_mode)
    if mode & stat.S_ISVTX and not last:
        return
    writers = "other users" if mode & stat.S_IWOTH else ""
    if mode & stat.S_IWGRP and not _is_private(found.st_gid):
        writers = writers or f"group {found.st_gid}"
    if writers:
        fix = "name a directory of your own in it" if mode & stat.S_ISVTX else "chmod go-w it"
        raise ExposedError(f"{directory} may be written by {writers} (mode {mode:04o})", fix)


def _is_private(gid: int) -> bool:
    """Return whether this is the user's own group, without other members."""
    user = accounts.user_with(os.geteuid(), accounts.PATIENT_SECONDS)
    group = accounts.group_with(gid, accounts.PATIENT_SECONDS)
    if user is None or group is None:
        return False
    own = user.pw_gid == gid and group.gr_name == user.pw_name
    return own and set(group.gr_mem) <= {user.pw_name}

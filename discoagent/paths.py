"""Tests for a path that do not mistake an error for its absence.

`Path.exists()`, `os.path.isfile()` and their relatives return False after any error, such as EIO or
EACCES. These functions return False only if there is no such file, and raise OSError otherwise.
"""

import os
import stat

type AnyPath = str | os.PathLike[str]


def status(path: AnyPath, *, follow: bool = True) -> os.stat_result | None:
    """Return the status of a path, or None if it is absent. `follow`: of a link's target."""
    try:
        return os.stat(path, follow_symlinks=follow)
    except FileNotFoundError, NotADirectoryError:
        return None


def exists(path: AnyPath, *, follow: bool = True) -> bool:
    """Return whether the path exists. Without `follow`, a dangling link does too."""
    return status(path, follow=follow) is not None


def may_exist(path: AnyPath) -> bool:
    """Return False only if the path is known to be absent. This raises no OSError."""
    try:
        return exists(path, follow=False)
    except OSError:
        return True


def is_file(path: AnyPath) -> bool:
    """Return whether the path leads to a regular file."""
    return (found := status(path)) is not None and stat.S_ISREG(found.st_mode)


def is_directory(path: AnyPath) -> bool:
    """Return whether the path leads to a directory."""
    return (found := status(path)) is not None and stat.S_ISDIR(found.st_mode)


def is_link(path: AnyPath) -> bool:
    """Return whether the path itself is a symbolic link."""
    return (found := status(path, follow=False)) is not None and stat.S_ISLNK(found.st_mode)


def size(path: AnyPath) -> int:
    """Return the size of a file in bytes; 0 if it is absent."""
    return found.st_size if (found := status(path)) else 0

"""Makes new files survive a power loss."""

import contextlib
import errno
import os
from pathlib import Path
from typing import IO, Any


def new_file(path: Path, mode: int) -> IO[bytes]:
    """Open a file that must not exist yet, not even as a link. Raises OSError."""
    return open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb")


def create(path: Path, data: bytes, mode: int) -> None:
    """Write a new file to the disk. Raises OSError, and then leaves no part of it."""
    file = new_file(path, mode)
    try:
        with file:
            file.write(data)
            sync_file(file)
    except OSError:
        path.unlink()
        raise
    sync_directory(path.parent)


def sync_file(file: IO[Any]) -> None:
    """Write the contents of an open file to the disk. Raises OSError."""
    file.flush()
    os.fsync(file.fileno())


def sync_directory(path: Path) -> None:
    """Write the names in a directory to the disk: syncing a file does not include its name.

    Raises OSError, unless this user may not read the directory or its file system cannot do it.
    """
    with contextlib.suppress(PermissionError):
        directory = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            os.fsync(directory)
        except OSError as error:
            if error.errno != errno.EINVAL:
                raise
        finally:
            os.close(directory)

"""Writes the files that a user names.

Only a regular file is ever replaced, and by rename: a reader finds the former or the new content,
never a part. It keeps its owner, mode and ACL, and links to it are followed. A character device, a
named pipe or an open descriptor such as /dev/stdout is written to, as a shell would do it.

Errors name the user's path. They are InvalidRequest if the path is wrong, Refused if a permission
is missing, and DiscoError if the disk fails or is full.
"""

import errno
import os
import re
import stat
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Literal
lazy import tempfile

from discoagent import durable, paths
from discoagent.errors import Conflict, DiscoError, InvalidRequest, Refused
from discoagent.system.safe_paths import LINKS_MAX

STDOUT = "/dev/stdout"
_ACL = "system.posix_acl_access"
_LABEL = "security.selinux"
_STEM_BYTES_MAX = 200  # of a file's name within a temporary one; a name has at most 255
_WRONG_PATH = {errno.ENOENT, errno.ENOTDIR, errno.EISDIR, errno.ELOOP, errno.ENAMETOOLONG}
_NOT_PERMITTED = {errno.EACCES, errno.EPERM, errno.EROFS}
_NEVER_WRITTEN = {
    stat.S_IFDIR: "a directory",
    stat.S_IFBLK: "a block device",
    stat.S_IFSOCK: "a socket",
}


class OutputFile:
    """A file that is written as a whole, once or many times. `path` is where its links lead."""

    def __init__(
        self,
        name: str | Path,
        *,
        mode: int | None = None,
        new_mode: int | None = None,
        sync: bool = True,
        links: Literal["any", "trusted", "to streams"] = "trusted",
    ) -> None:
        """Follow the links of `name`, and refuse what cannot be a file.

        Args:
            mode: The permissions; None keeps them.
            new_mode: Else those of a file that does not exist yet; None leaves them to the umask.
            sync: Whether the content must survive a power loss.
            links: Which to follow. `trusted` refuses another user's link to a file that is not
                theirs; with `to streams`, a link to a regular file is itself replaced.
        """
        self._mode = mode
        self._new_mode = new_mode
        self._sync = sync
        self._streamed: bytes | None = None
        self._tidied = False
        with explained(name):
            _refuse_directory(name)
            self.path = Path(name).absolute()
            if links != "to streams" or _leads_to_stream(self.path):
                self.path = _followed(self.path, any_link=links == "any")
            self._descriptor = _descriptor_at(self.path)
            self._is_stream()

    @property
    def is_stdout(self) -> bool:
        """True if the content goes to the standard output."""
        return self._descriptor == 1

    def read(self) -> bytes | None:
        """Return the content, or None without a file; of a stream, what was last written to it."""
        with explained(self.path, "read"), suppress(FileNotFoundError):
            return self._streamed if self._is_stream() else self.path.read_bytes()
        return None

    def write(self, data: bytes, accepts: Callable[[Path], bool] | None = None) -> bool:
        """Write the content, unless `accepts` returns False for a temporary file that has it.

        Returns: whether it was written. After an error a regular file is as it was.
        """
        with explained(self.path):
            return (
                self._stream(data, accepts) if self._is_stream() else self._replace(data, accepts)
            )

    def hidden_sibling(self, suffix: str) -> Path | None:
        """Return the path for a hidden file that belongs to this one; None for a stream."""
        with explained(self.path):
            return None if self._is_stream() else self.path.with_name(f".{self._stem()}.{suffix}")

    def _stem(self) -> str:
        return os.fsdecode(os.fsencode(self.path.name)[:_STEM_BYTES_MAX])

    def _is_stream(self) -> bool:
        if self._descriptor is not None:
            return True
        try:
            kind = stat.S_IFMT(self.path.stat().st_mode)
        except FileNotFoundError:
            return False
        if kind in _NEVER_WRITTEN:
            raise _not_a_file(self.path, _NEVER_WRITTEN[kind])
        return kind != stat.S_IFREG

    def _stream(self, data: bytes, accepts: Callable[[Path], bool] | None) -> bool:
        if accepts is not None:
            with tempfile.NamedTemporaryFile() as copy:
                copy.write(data)
                copy.flush()
                if not accepts(Path(copy.name)):
                    return False
        if self.is_stdout:
            sys.stdout.buffer.write(data)
            sys.stdout.buffer.flush()
        else:
            with open(self._open_stream(), "wb") as stream:
                stream.write(data)
        self._streamed = data
        return True

    def _open_stream(self) -> int:
        if self._descriptor is None:
            new_links = 0 if self.path.is_relative_to("/proc") else os.O_NOFOLLOW
            return os.open(self.path, os.O_WRONLY | os.O_NOCTTY | new_links)
        return os.dup(self._descriptor)  # opened anew it would lose its position, or be denied

    def _replace(self, data: bytes, accepts: Callable[[Path], bool] | None) -> bool:
        stem = self._stem()
        if not self._tidied:
            _remove_leftovers(self.path.parent, stem)
            self._tidied = True
        former = None if paths.is_link(self.path) else paths.status(self.path)
        mode = self._new_mode if self._mode is None and former is None else self._mode
        new = self.path.with_name(f".{stem}.{os.getpid()}-{os.urandom(4).hex()}.new")
        try:
            with durable.new_file(new, 0o666 if former is None and mode is None else 0o600) as file:
                file.write(data)
                file.flush()
                if former is not None:
                    _copy_access(self.path, former, file.fileno())
                if mode is not None:
                    os.fchmod(file.fileno(), mode)
                if self._sync:
                    durable.sync_file(file)
            if accepts is not None and not accepts(new):
                return False
            new.replace(self.path)
        finally:
            with suppress(OSError):
                new.unlink()
        if self._sync:
            durable.sync_directory(self.path.parent)
        return True


@contextmanager
def creating(name: str | Path, what: str) -> Iterator[None]:
    """Explain the errors of a block that creates a file; Conflict if there is one already."""
    with explained(name):
        _refuse_directory(name)
        try:
            yield
        except FileExistsError:
            message = f"{name}: exists already, and {what} is never overwritten; name another file"
            raise Conflict(message, kind="file", field="file") from None


def create(name: str | Path, data: bytes, mode: int = 0o666) -> None:
    """Write a file that must not exist yet, not even as a link."""
    with creating(name, "a file"):
        durable.create(Path(name), data, mode)


@contextmanager
def explained(name: str | Path, verb: str = "written") -> Iterator[None]:
    """Turn an OSError of the block into an error about this path."""
    try:
        yield
    except BrokenPipeError:
        raise  # the reader has gone, which has its own exit code
    except OSError as error:
        start, cause = f"{name} cannot be {verb}", (error.strerror or str(error)).lower()
        if error.errno in _NOT_PERMITTED:
            raise Refused(f"{start} by uid {os.geteuid()}: {cause}", kind="permission") from None
        directory = Path(name).parent
        has_directory = os.path.isdir(directory)  # only for a message
        if error.errno in (errno.ENOENT, errno.ENOTDIR) and not has_directory:
            cause = f"there is no directory {directory}"
        elif error.errno == errno.EBUSY:
            cause = "it is mounted alone, so it cannot be replaced; mount the directory instead"
        elif error.errno not in _WRONG_PATH:
            raise DiscoError(f"{start}: {cause}") from None
        raise InvalidRequest(f"{start}: {cause}", kind="file", field="file") from None


def _refuse_directory(name: str | Path) -> None:
    if paths.is_directory(name or ".") or str(name).endswith("/"):
        raise _not_a_file(name or ".", "a directory")


def _not_a_file(name: str | Path, kind: str) -> InvalidRequest:
    return InvalidRequest(f"{name} is {kind}; name a file", kind="file", field="file")


def _leads_to_stream(path: Path) -> bool:
    return paths.exists(path) and (not paths.is_file(path) or path.is_relative_to("/dev"))


def _followed(path: Path, *, any_link: bool) -> Path:
    """Return the absolute path that links lead to, up to /proc, whose links are no paths."""
    with suppress(FileNotFoundError):
        path.stat()  # the kernel refuses some links, such as those of other users in /tmp
    for _ in range(LINKS_MAX):
        path = Path(os.path.realpath(path.parent), path.name)
        if not paths.is_link(path) or _descriptor_at(path) is not None:
            return path
        if path.is_relative_to("/proc") and not paths.is_file(path):
            return path
        target = path.parent / path.readlink()
        if not any_link:
            _check_link(path, target)
        path = target
    raise OSError(errno.ELOOP, os.strerror(errno.ELOOP))


def _check_link(link: Path, target: Path) -> None:
    """Refuse a link by which another user could make this one overwrite a file."""
    owner = link.lstat().st_uid
    if owner not in (0, os.geteuid(), (paths.status(target) or target.parent.stat()).st_uid):
        raise Refused(
            f"{link} is a link of uid {owner} to {target}, which is not theirs; name that file",
            kind="permission",
        )


def _descriptor_at(path: Path) -> int | None:
    """Return the number of the open file of this process that a path stands for, if any."""
    ours = str(path.parent) == os.path.realpath("/proc/self/fd")
    return int(path.name) if ours and paths.is_link(path) else None


def _remove_leftovers(directory: Path, stem: str) -> None:
    """Remove the temporary files of writers that were killed."""
    temporary = re.compile(rf"\.{re.escape(stem)}\.([0-9]+)-[0-9a-f]{{8}}\.new")
    with suppress(OSError):
        for path in directory.iterdir():
            found = temporary.fullmatch(path.name)
            if found and (int(found[1]) == os.getpid() or not paths.may_exist(f"/proc/{found[1]}")):
                path.unlink()


def _copy_access(path: Path, former: os.stat_result, new: int) -> None:
    """Give a new file the owner, the ACL, the label and the mode of the former one."""
    own = os.fstat(new)
    try:
        if own.st_gid != former.st_gid:
            os.fchown(new, -1, former.st_gid)
        if own.st_uid != former.st_uid:
            os.fchown(new, former.st_uid, -1)
    except OSError:  # only root gives files away; if all may read the file, no reader is lost
        if not former.st_mode & stat.S_IROTH:
            owner = f"{former.st_uid}:{former.st_gid}"
            raise OSError(errno.EPERM, f"it would lose its owner {owner}") from None
    attributes = []
    with suppress(OSError):  # not all file systems have them
        attributes = os.listxattr(path)
        os.removexattr(new, _ACL)  # the default of the directory
    if _ACL in attributes:
        os.setxattr(new, _ACL, os.getxattr(path, _ACL))
    if _LABEL in attributes:
        with suppress(OSError):  # the policy may prescribe the label
            os.setxattr(new, _LABEL, os.getxattr(path, _LABEL))
    os.fchmod(new, stat.S_IMODE(former.st_mode))

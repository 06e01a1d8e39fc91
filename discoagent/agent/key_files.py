"""Reading a key file, of the cluster or of the WAN, which no other user may know or change."""

import errno
import os
import stat
from functools import partial

from discoagent.errors import Refused
from discoagent.model.cluster_key import ClusterKey, parse_keys
from discoagent.system.text_files import TextFileError, read_text
from discoagent.system.toml_files import clipped


def read_keys(
    path: str, field: str, tried: str | None = None, sharers: str = ""
) -> tuple[ClusterKey, ...]:
    """Read the keys of the file that the setting `field` names, the one to listen with first.

    `tried` is where a missing file was sought first. `sharers` are those that need the same key,
    if it may be made on this host. Raises Refused if the file cannot be read, or if other users may
    read or write it; InvalidRequest if it has no keys.
    """
    try:
        # A comment may be in any encoding.
        text = read_text(path, errors="replace", check=partial(_check, field, path))
    except TextFileError as error:
        text = str(error)
        if error.errno is not None:
            text = f"{path} cannot be read by uid {os.geteuid()}: {error.cause}"
        if error.errno == errno.ENOENT and tried:
            text += f"; nor is there {tried}"
        elif error.errno == errno.ENOENT and sharers and not os.path.islink(path):
            text += f"; `discoctl keygen {path}` makes a key, and all {sharers} need the same one"
        raise Refused(f"{field}: {clipped(text)}", kind="key", field=field) from None
    return parse_keys(text, path, field)


def _check(field: str, path: str, found: os.stat_result) -> None:
    """Refuse a file whose secret other users may know, or may have planted."""
    mode = stat.S_IMODE(found.st_mode)
    if found.st_uid not in (0, os.geteuid()):
        problem = f"belongs to uid {found.st_uid}, neither root nor this agent's user: chown it"
    elif mode & 0o007 or (mode & 0o040 and found.st_gid != os.getegid()):
        problem = f"may be read by other users (mode {mode:04o}): chmod 600 it"
    elif mode & 0o020:
        problem = f"may be written by its group (mode {mode:04o}): chmod g-w it"
    else:
        return
    raise Refused(f"{field}: {path} {problem}", kind="key", field=field)

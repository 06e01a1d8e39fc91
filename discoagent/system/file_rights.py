"""Who may read the files of the configuration, and the commands that correct it.

Settings are for all to read, because the doors run as another user than the agent. A file with a
secret belongs to the one user that needs it. The group `discoagent` must not read it: every
application is a member, to use the socket.
"""

import errno
import os
import re
import shlex
import stat
import struct
from collections.abc import Collection
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Literal, NamedTuple

from discoagent.system import accounts, mounts
from discoagent.system.safe_paths import ExposedError
from discoagent.system.text_files import TextFileError
from discoagent.system.unit_files import AGENT, CONFIG_DIRECTORY, HIDDEN, Unit

TMPFILES = Path("/etc/tmpfiles.d/discoagent.conf")
PACKAGED_TMPFILES = Path("/usr/lib/tmpfiles.d", TMPFILES.name)
KEY_NAMES = ("cluster.key", "wan*.key")  # in CONFIG_DIRECTORY; `systemd-tmpfiles` sets their rights
_KEY_RIGHTS = re.compile(r"(?m)^(z /etc/discoagent/\S+[.]key) (\d+) (\S+)")
_ACL_ENTRY = struct.Struct("<HHI")  # tag, rights and id, after a version; <linux/posix_acl_xattr.h>
_ACL_VERSION = struct.pack("<I", 2)
_USER, _OWN_GROUP, _GROUP, _MASK = 0x02, 0x04, 0x08, 0x10


class Grant(NamedTuple):
    """The rights that an ACL gives to a user or a group, as `os.R_OK`, `W_OK` and `X_OK`."""

    kind: Literal["uid", "gid"]
    number: int
    rights: int


def grants(file: int | Path, found: os.stat_result) -> list[Grant] | None:
    """Return what the ACL of a file or descriptor gives to groups and to users but the owner.

    None if there is no ACL. With one, the group's bits of the mode are only a mask for these.
    """
    try:
        raw = os.getxattr(file, "system.posix_acl_access")
    except OSError:
        return None
    if not raw.startswith(_ACL_VERSION):
        return None
    entries = list(_ACL_ENTRY.iter_unpack(raw.removeprefix(_ACL_VERSION)))
    mask = next((rights for tag, rights, _ in entries if tag == _MASK), 0o7)
    return [
        Grant(
            "uid" if tag == _USER else "gid",
            found.st_gid if tag == _OWN_GROUP else who,
            rights & mask,
        )
        for tag, rights, who in entries
        if tag in (_USER, _OWN_GROUP, _GROUP)
    ]


def tmpfiles_for(text: str, user: str | None) -> str:
    """Return the rules for `systemd-tmpfiles` with the keys given to this user.

    None stands for a user that exists only while the agent runs. It can read them by the group.
    """
    rights = "0640 root" if user is None else f"0400 {user}"
    return _KEY_RIGHTS.sub(lambda it: f"{it[1]} {rights}", text)


def tmpfiles_in_force() -> Path:
    """Return the file of our rules: one in /etc hides that of the .deb or .rpm."""
    return TMPFILES if os.path.lexists(TMPFILES) else PACKAGED_TMPFILES


def owner_at_boot() -> str | None:
    """Return the user to whom alone `systemd-tmpfiles` gives the keys, if there is one."""
    with suppress(OSError):
        rule = _KEY_RIGHTS.search(tmpfiles_in_force().read_text(encoding="utf-8", errors="replace"))
        if rule and rule[2] == "0400":
            return rule[3]
    return None


def exposure(path: str | Path, groups: Collection[str] = (AGENT,)) -> str | None:
    """Return "all users", or one of these groups, if they can read a file; else None."""
    if mounts.are_trusted():
        return None
    try:
        real = Path(os.path.realpath(path))  # `resolve` raises RuntimeError for a loop of links
        file, above = real.stat(), [parent.stat() for parent in real.parents]
    except OSError:
        return None
    if file.st_mode & stat.S_IROTH and all(it.st_mode & stat.S_IXOTH for it in above):
        return "all users"
    for group in groups:
        with suppress(accounts.UnansweredError):
            if (found := accounts.group_named(group)) is None:
                continue
            gid = found.gr_gid
            way = zip(real.parents, above, strict=True)
            if _permits(real, file, gid, os.R_OK) and all(
                _permits(*it, gid, os.X_OK) for it in way
            ):
                return f"the group {group}"
    return None


def secret_remedy(path: str | Path, unit_name: str = AGENT) -> str:
    """Return how to make a file readable for the user that needs it, and for no other.

    In /etc/discoagent that is the user of the unit, whoever asks: other advice would break it.
    """
    if mounts.are_trusted():  # nobody in the container could change the owner
        return (
            "where it is mounted from, give it mode 0644 within a private directory; under "
            f"Kubernetes, give its volume `defaultMode: 0440` and the pod `fsGroup: {os.getegid()}`"
        )
    path, own, unit = Path(path).absolute(), _own_name(), Unit(unit_name)
    is_of_unit = unit.installed and path.is_relative_to(CONFIG_DIRECTORY)
    account = _user_of(unit) if is_of_unit else None
    user = account or own
    if user == own and (remedy := _way_remedy(path)):
        return remedy
    if account is not None and _is_key_of_host(path):
        current = owner_at_boot() == unit.user
        command = (
            f"systemd-tmpfiles --create {TMPFILES.name}" if current else "discoctl install-units"
        )
    elif user == own and _is_ours(path) and os.access(path, os.R_OK):
        return "chmod 600 it"
    else:
        command = f"chown {user} {_quoted(path)} && chmod 400 {_quoted(path)}"
    if user != own:
        return f"it is for the user {user} of {unit_name}.service alone, as `{command}` makes it"
    return f"run `{command}`"


def with_remedy(error: TextFileError, *, may_be_secret: bool = False) -> str:
    """Return the cause why a file of the configuration cannot be used, with a remedy for rights."""
    if error.errno != errno.EACCES:
        return error.cause
    is_secret = may_be_secret and not os.path.isdir(error.file)
    remedy = secret_remedy(error.file) if is_secret else _settings_remedy(error.file)
    return f"cannot be read by uid {os.geteuid()}: {error.cause}; {remedy}"


def untrusted(error: ExposedError) -> str:
    """Return the error for a file of the configuration that another user could change."""
    if error.foreign is None or not Path(error.foreign).is_relative_to(CONFIG_DIRECTORY):
        return str(error.strerror)
    # Root is the only owner that the agent and the doors all trust.
    return f"{error.problem}; run `chown -h root {_quoted(Path(error.foreign))}`"


def _settings_remedy(path: str | Path) -> str:
    """Return how to make a file or directory without secrets readable."""
    path = Path(path).absolute()
    mode = "a+rx" if os.path.isdir(path) else "a+r"
    return _way_remedy(path) or f"run `chmod {mode} {_quoted(path)}`"


def hidden_remedy(path: str | Path) -> str | None:
    """Return the remedy if this process is a unit, from which the file may be hidden."""
    if "INVOCATION_ID" in os.environ and os.path.realpath(path).startswith(HIDDEN):
        return f"the units cannot see home directories or /tmp: move it to {CONFIG_DIRECTORY}"
    return None


def _way_remedy(path: Path) -> str | None:
    """Return the remedy if this process cannot pass a directory on the way to a file."""
    parents = (*reversed(path.parents), *reversed(Path(os.path.realpath(path)).parents))
    closed = next((it for it in parents if os.path.isdir(it) and not os.access(it, os.X_OK)), None)
    if closed is None:
        return None
    if closed.is_relative_to(CONFIG_DIRECTORY):
        return f"run `chmod a+rx {_quoted(closed)}`"
    elsewhere = f"{closed} is closed to the user {_own_name()}: move the file to {CONFIG_DIRECTORY}"
    return hidden_remedy(path) or elsewhere


def _is_key_of_host(path: Path) -> bool:
    named = any(fnmatchcase(path.name, pattern) for pattern in KEY_NAMES)
    return named and path.parent == CONFIG_DIRECTORY and not os.path.islink(path)


def _permits(path: Path, found: os.stat_result, gid: int, access: int) -> bool:
    if of_group := [it for it in grants(path, found) or () if it[:2] == ("gid", gid)]:
        return any(it.rights & access for it in of_group)
    return bool(found.st_mode >> (3 if found.st_gid == gid else 0) & access)


def _is_ours(path: Path) -> bool:
    with suppress(OSError):
        return path.stat().st_uid == os.geteuid()
    return False


def _user_of(unit: Unit) -> str | None:
    """Return the name of `unit.account`; if its lookup hangs, what the unit calls that user."""
    if (key := unit.account_key) is None:
        return None
    try:
        found = accounts.user_with(key) if isinstance(key, int) else accounts.user_named(key)
    except accounts.UnansweredError:
        return unit.user
    return None if found is None else found.pw_name


def _own_name() -> str:
    with suppress(accounts.UnansweredError):
        if (user := accounts.user_with(os.geteuid())) is not None:
            return user.pw_name
    return str(os.geteuid())


def _quoted(path: Path) -> str:
    return shlex.quote(str(path))

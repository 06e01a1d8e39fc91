"""Reading the key files, of the cluster and of the WAN, which no other user may know or change."""

import errno
import os
import stat
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from functools import partial

from discoagent.config.config import Config
from discoagent.config.datacenters import GatewaySettings
from discoagent.errors import Refused
from discoagent.model.cluster_key import ClusterKey, parse_keys
from discoagent.paths import may_exist
from discoagent.system import accounts, file_rights, mounts, safe_paths
from discoagent.system.escapes import printable
from discoagent.system.text_files import TextFileError, read_text
from discoagent.system.toml_files import clipped
from discoagent.system.unit_files import AGENT

Keys = tuple[ClusterKey, ...]


def read_keys(path: str, field: str, tried: str | None = None, sharers: str = "") -> Keys:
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
        if error.errno == errno.EACCES:
            text += f"; {file_rights.secret_remedy(path)}"
        elif error.errno == errno.ENOENT and tried:
            text += f"; nor is there {tried}"
        elif error.errno == errno.ENOENT and sharers and not may_exist(path):
            make = (
                f"all {sharers} need the same key, so copy it from another one; on the first, "
                f"`discoctl keygen {path}` makes it"
            )
            text += f"; {file_rights.hidden_remedy(path) or make}"
        raise Refused(f"{field}: {clipped(text)}", kind="key", field=field) from None
    return parse_keys(text, path, field)


def read_wan_keys(settings: GatewaySettings | None) -> dict[str, Keys]:
    """Return the keys of each file of a gateway. Raises as `read_keys`."""
    if settings is None:
        return {}
    own = settings.key_file
    files = {own: read_keys(own, "gateway.key_file", settings.key_file_tried, "gateways")}
    for remote in settings.remote:
        if remote.key_file is not None and remote.key_file not in files:
            field = f"gateway.remote.{remote.name}.key_file"
            files[remote.key_file] = read_keys(remote.key_file, field, remote.key_file_tried)
    return files


def exposed_keys(
    config: Config, cluster: Collection[ClusterKey], wan: Mapping[str, Keys]
) -> Iterator[str]:
    """Yield a warning for each key that local applications or other datacenters can get."""
    groups = (_group_of_socket(config), AGENT)
    for path in dict.fromkeys(filter(None, (config.key_file, *wan))):
        if readers := file_rights.exposure(path, groups):
            yield printable(
                f"{path} may be read by {readers}, so every application of this host can get the "
                f"key; {file_rights.secret_remedy(path)}, and replace the key if you do not trust "
                "them all"
            )
    for path, keys in wan.items():
        if any(key in cluster for key in keys):
            yield (
                f"gateway: {path} has a cluster key, with which other datacenters could join this "
                "cluster and change it; `discoctl keygen` makes another key for the WAN"
            )


def _group_of_socket(config: Config) -> str:
    """Return the configured group if it exists; else the socket keeps the agent's own."""
    with suppress(accounts.UnansweredError):
        if group := accounts.group_named(config.socket_group) or accounts.group_with(os.getegid()):
            return group.gr_name
    return AGENT


def _check(field: str, path: str, found: os.stat_result) -> None:
    """Refuse a file whose secret other users may know, or may have planted."""
    if mounts.are_trusted():
        return
    mode, trusted = stat.S_IMODE(found.st_mode), (0, os.geteuid(), *safe_paths.unit_users)
    if found.st_uid not in trusted:
        problem = f"belongs to uid {found.st_uid}, neither root nor this agent's user"
    elif mode & 0o007 or (mode & 0o040 and found.st_gid != os.getegid()):
        problem = f"may be read by other users (mode {mode:04o})"
    elif mode & 0o020:
        problem = f"may be written by its group (mode {mode:04o})"
    else:
        return
    is_mask_at_fault = found.st_uid in trusted and not mode & 0o007
    if is_mask_at_fault and (grants := _grants(path, found)) is not None:
        # As in a credential of systemd: the group's bits are the mask of an ACL, and no rights.
        others = (it for it in grants if it.kind != "uid" or it.number not in trusted)
        other = next((it for it in others if it.rights & (os.R_OK | os.W_OK)), None)
        if other is None:
            return
        verb = "read" if other.rights & os.R_OK else "written"
        problem = f"may be {verb} by {other.kind} {other.number}, as its ACL says"
    remedy = file_rights.secret_remedy(path)
    raise Refused(f"{field}: {path} {problem}: {remedy}", kind="key", field=field)


def _grants(path: str, found: os.stat_result) -> list[file_rights.Grant] | None:
    """Return the ACL of the file that is being read; None if the path now leads to another one."""
    descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    try:
        is_same = os.path.samestat(os.fstat(descriptor), found)
        return file_rights.grants(descriptor, found) if is_same else None
    finally:
        os.close(descriptor)

"""Files with keys: they are on the disk before the key is used, and no other user may read them."""

import grp
import os
import struct
from functools import reduce
from operator import or_
from pathlib import Path

import pytest

from discoagent.agent.keys.files import read_keys
from discoagent.agent.keys.keyring import Keyring
from discoagent.config.config import Config
from discoagent.core.messages import KeyRing
from discoagent.errors import Refused
from discoagent.model.cluster_key import ClusterKey, write_new
from discoagent.store.directory import make_directory
from discoagent.system.file_rights import exposure
from tests.agent.harness import scratch_directory
from tests.machines.probes import own_group

OWNER, USER, OWN_GROUP, GROUP, MASK, OTHERS = 1, 2, 4, 8, 16, 32  # <linux/posix_acl.h>
READ, WRITE, NO_ID, STRANGER = 4, 2, 0xFFFFFFFF, 54321


def test_key_files_are_synced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    synced = []

    def fsync(descriptor: int) -> None:
        path = Path(os.readlink(f"/proc/self/fd/{descriptor}"))
        synced.append((path.name, sorted(os.listdir(path)) if path.is_dir() else path.read_bytes()))

    monkeypatch.setattr(os, "fsync", fsync)
    key, state = tmp_path / "cluster.key", tmp_path / "state"

    write_new(key, ClusterKey.new())
    make_directory(state)
    keyring = Keyring(Config("a", key_file=str(key)), state, lambda: 0)
    keyring.load_node_key()
    keyring.merge(KeyRing(0, "", frozenset({ClusterKey.new().secret})))

    assert synced == [
        ("cluster.key", key.read_bytes()),
        (tmp_path.name, ["cluster.key"]),
        (tmp_path.name, ["cluster.key", "state"]),
        ("node.key.new", keyring.keys.node.secret),
        ("state", ["node.key"]),
        ("keyring.new", (state / "keyring").read_bytes()),
        ("state", ["keyring", "node.key"]),
    ]


def with_acl(path: Path, *entries: tuple[int, int, int]) -> str:
    """Write a key file that its owner may read, with further entries as `setfacl -m` adds them."""
    write_new(path, ClusterKey.new())
    mask = reduce(or_, (rights for _, rights, _ in entries))
    base = {OWNER: READ, OWN_GROUP: 0, MASK: mask, OTHERS: 0}
    rows = {(tag, NO_ID): rights for tag, rights in base.items()}
    rows |= {(tag, who): rights for tag, rights, who in entries}
    packed = (struct.pack("<HHI", tag, rows[tag, who], who) for tag, who in sorted(rows))
    try:
        os.setxattr(path, "system.posix_acl_access", struct.pack("<I", 2) + b"".join(packed))
    except OSError as error:
        pytest.skip(f"the file system has no ACLs: {error}")
    return str(path)


@pytest.fixture
def in_another_group(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the agent's group differ from that of new files, as it does for a credential."""
    monkeypatch.setattr(os, "getegid", lambda: STRANGER + 1)


@pytest.mark.usefixtures("in_another_group")
@pytest.mark.parametrize(
    ("entries", "problem"),
    [
        ([], None),
        ([(USER, READ | WRITE, 0)], None),
        ([(USER, READ, STRANGER)], f"may be read by uid {STRANGER}"),
        ([(USER, WRITE, STRANGER)], f"may be written by uid {STRANGER}"),
        ([(USER, WRITE, STRANGER), (MASK, READ, NO_ID)], None),
        ([(GROUP, READ, STRANGER)], f"may be read by gid {STRANGER}"),
        ([(OWN_GROUP, READ, NO_ID)], "may be read by gid"),
        ([(OTHERS, READ, NO_ID)], "may be read by other users"),
    ],
)
def test_an_acl_decides_instead_of_its_mask(tmp_path, entries, problem):
    path = with_acl(tmp_path / "key", (USER, READ, os.geteuid()), *entries)

    if problem is None:
        assert read_keys(path, "key_file")
    else:
        with pytest.raises(Refused, match=problem):
            read_keys(path, "key_file")


def test_a_file_that_its_mode_permits_stays_accepted(tmp_path):
    assert read_keys(with_acl(tmp_path / "key", (USER, READ, STRANGER)), "key_file")


def test_the_warning_about_a_group_follows_the_acl():
    own = own_group()
    other = next(it for it in grp.getgrall() if it.gr_gid != own.gr_gid)
    groups = (own.gr_name, other.gr_name)
    with scratch_directory() as directory:
        private = with_acl(directory / "private", (USER, READ, STRANGER))
        shared = with_acl(directory / "shared", (GROUP, READ, other.gr_gid))

        assert exposure(private, groups) is None
        assert exposure(shared, groups) == f"the group {other.gr_name}"

"""The writer of the files that users name."""

import os
import resource
import stat
import struct
import subprocess
import sys
from pathlib import Path

import pytest

from discoagent.errors import DiscoError, InvalidRequest, Refused
from discoagent.system.output_files import OutputFile, create
from tests.agent.harness import scratch_directory
from tests.agent.users import OWNER, STRANGER, as_user
from tests.lab import netlab

ACL, DEFAULT_ACL = "system.posix_acl_access", "system.posix_acl_default"
NO_ID = 0xFFFF_FFFF


def acl(reader):
    """Return the attribute of mode 0600 after `setfacl -m u:READER:r`."""
    entries = [(1, 6, NO_ID), (2, 4, reader), (4, 0, NO_ID), (16, 4, NO_ID), (32, 0, NO_ID)]
    return struct.pack("<I", 2) + b"".join(struct.pack("<HHI", *it) for it in entries)


@pytest.fixture
def file(tmp_path):
    """Return a file that only its owner may read."""
    path = tmp_path / "file"
    path.write_text("former")
    path.chmod(0o600)
    return path


def test_link_mode_and_acl_are_kept(file):
    """The reader of the ACL keeps access, and the group gains none."""
    os.setxattr(file, ACL, acl(os.geteuid()))
    former, link = file.stat(), file.with_name("link")
    link.symlink_to("file")
    OutputFile(link, new_mode=0o644).write(b"new")

    assert (link.is_symlink(), file.read_text()) == (True, "new")
    assert file.stat().st_ino != former.st_ino
    assert file.stat().st_mode == former.st_mode
    assert os.getxattr(file, ACL) == acl(os.geteuid())


def test_a_file_without_an_acl_gains_none(file):
    """The default of its directory is for new files."""
    os.setxattr(file.parent, DEFAULT_ACL, acl(os.geteuid()))
    OutputFile(file).write(b"new")

    assert ACL not in os.listxattr(file)


def test_a_new_file_has_the_umask_or_its_mode(tmp_path):
    """Its name may have the greatest length."""
    one, two = tmp_path / ("é" * 127), tmp_path / "two"
    former = os.umask(0o027)
    try:
        OutputFile(one).write(b"")
        OutputFile(two, new_mode=0o644).write(b"")
    finally:
        os.umask(former)

    assert [stat.S_IMODE(it.stat().st_mode) for it in (one, two)] == [0o640, 0o644]


@pytest.mark.root
def test_the_owner_is_kept(file):
    """Root writes for a service."""
    os.chown(file, OWNER, STRANGER)
    OutputFile(file).write(b"new")

    assert (file.stat().st_uid, file.stat().st_gid) == (OWNER, STRANGER)


@pytest.mark.root
@pytest.mark.parametrize(("mode", "text"), [(0o644, "new"), (0o640, "former")])
def test_an_owner_that_cannot_be_kept(mode, text):
    """The file is replaced only if nobody loses the right to read it."""

    def write():
        try:
            OutputFile(file).write(b"new")
        except Refused as error:
            return error.message
        return ""

    with scratch_directory() as directory:
        file = directory / "file"
        file.write_text("former")
        file.chmod(mode)
        os.chown(directory, OWNER, OWNER)
        message = as_user(OWNER, write)

        assert (file.read_text(), list(directory.iterdir())) == (text, [file])
        assert ("would lose its owner 0:0" in message) == (text == "former")


@pytest.mark.root
def test_the_link_of_another_user(file):
    """It is followed to their own files only."""
    link = file.with_name("link")
    link.symlink_to(file)
    os.lchown(link, STRANGER, STRANGER)
    with pytest.raises(Refused, match=f"a link of uid {STRANGER}"):
        OutputFile(link)
    assert OutputFile(link, links="any").path == file

    os.chown(file, STRANGER, STRANGER)
    assert OutputFile(link).path == file


@pytest.mark.root("CAP_MKNOD")
def test_a_block_device_is_refused(tmp_path):
    """It could be a disk."""
    os.mknod(tmp_path / "disk", stat.S_IFBLK | 0o600, os.makedev(0, 0))
    with pytest.raises(InvalidRequest, match="disk is a block device"):
        OutputFile(tmp_path / "disk")


def test_a_named_pipe_is_written_to(tmp_path):
    """It is not read, which would take the data from its reader."""
    os.mkfifo(tmp_path / "pipe")
    with open(os.open(tmp_path / "pipe", os.O_RDONLY | os.O_NONBLOCK), "rb") as reader:
        pipe = OutputFile(tmp_path / "pipe")
        assert pipe.read() is None
        pipe.write(b"new")

        assert pipe.read() == reader.read() == b"new"
    assert (tmp_path / "pipe").is_fifo()


def test_an_open_descriptor_is_written_to(file):
    """So `3>>file` appends."""
    with file.open("ab") as opened:
        OutputFile(f"/dev/fd/{opened.fileno()}").write(b", new")

    assert file.read_text() == "former, new"


def test_a_failure_leaves_no_part_of_a_new_file(tmp_path):
    """It would be in the way of the next attempt."""
    former = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (1, former[1]))
    try:
        with pytest.raises(DiscoError, match="file too large") as raised:
            create(tmp_path / "new", b"data")
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, former)

    assert (raised.value.code, list(tmp_path.iterdir())) == (7, [])


@pytest.mark.lab
@pytest.mark.skipif(bool(netlab.missing()), reason=f"missing: {netlab.missing()}")
def test_a_file_that_is_mounted_alone(file: Path):
    """The error says what to mount instead."""
    write = f"from {OutputFile.__module__} import *; OutputFile({str(file)!r}).write(b'new')"
    script = 'mount --bind "$0" "$0" && exec "$@"'
    words = ["unshare", "--mount", "sh", "-c", script, file, sys.executable, "-c", write]
    ran = subprocess.run(words, capture_output=True, text=True, check=False)

    assert ran.stderr.endswith("cannot be replaced; mount the directory instead\n")
    assert (file.read_text(), list(file.parent.iterdir())) == ("former", [file])

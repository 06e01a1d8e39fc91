"""The keys in the state directory: the installed ones, and the node's own.

Only a missing file is empty. One that cannot be read is never overwritten.
"""

import json
import logging
import os
import threading
import time
from collections.abc import Iterable
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from discoagent import durable
from discoagent.core.limits import KEY_BYTES
from discoagent.core.messages import EMPTY_RING, KeyRing
from discoagent.mesh.curve import NodeKey
from discoagent.model.cluster_key import ClusterKey
from discoagent.store.files import NODE_KEY
from discoagent.store.recall import READ_REMEDY
from discoagent.store.versions import LaterReleaseError
from discoagent.system import safe_paths
from discoagent.system.safe_paths import ExposedError
from discoagent.system.stall_guard import StallError, StallGuard
from discoagent.system.troubles import UNTIL_ENDED, Troubles

KEY_RING = "keyring"
KEY_RING_VERSION = 1  # of a file that names none
STALL_SECONDS = 1.0  # for which the event loop waits for a file
_MAKE_WRITABLE = "make the state directory writable for the agent's user, and free space there"
_ABSENT = (FileNotFoundError, NotADirectoryError)

_log = logging.getLogger("discoagent")


class StoredRing(NamedTuple):
    """The key ring, the last choice, and the first key of the file at that time.

    `cluster` is the name of their cluster; None in a file of 0.5.0 or earlier.
    """

    ring: KeyRing = EMPTY_RING
    chosen: str = ""
    first_of_file: str = ""
    cluster: str | None = None

    def is_foreign(self, cluster: str, file: Iterable[ClusterKey]) -> bool:
        """Return whether the host has moved: its cluster has another name, and other keys."""
        installed = (ClusterKey(it).fingerprint for it in self.ring.keys)
        known = {self.first_of_file, *installed, *self.ring.removed}
        is_related = any(key.fingerprint in known for key in file)
        return self.cluster not in (None, cluster) and not is_related


class KeyStorage:
    """The two files in a state directory; without one, nothing is stored."""

    def __init__(self, directory: Path | None) -> None:
        self._directory = directory
        self._guard = StallGuard(STALL_SECONDS)
        self._faults = Troubles("key", lasts=UNTIL_ENDED)
        self._written: StoredRing | None = None  # also if the write has ended late
        self.is_unread = False  # the ring may be there, but this process has not read it

    def read_ring(self) -> StoredRing:
        """Return the stored ring, however long that takes; an empty one if it `is_unread`.

        Raises LaterReleaseError.
        """
        if self._directory is None:
            return StoredRing()
        path = self._directory / KEY_RING
        try:
            return _read_ring(path)
        except OSError as error:
            self.is_unread = True
            if not isinstance(error, _ABSENT):  # the store reports a missing directory
                text = f"{path} cannot be read ({error.strerror}): installed keys are missing, and "
                self._faults.report(KEY_RING, text + "removed ones may be valid", READ_REMEDY)
            return StoredRing()

    def read_ring_again(self) -> StoredRing | None:
        """Return the stored ring; None if it still cannot be read. Raises LaterReleaseError."""
        assert self._directory is not None
        path = self._directory / KEY_RING
        try:
            stored = self._guard.call(partial(_read_ring, path))
        except OSError:
            return None
        self.is_unread = False
        self._faults.end(KEY_RING, f"{path} has been read")
        return stored

    def write_ring(self, stored: StoredRing) -> bool:
        """Store the ring; return whether it survives a crash of the host."""
        if self._directory is None:
            return True
        path = self._directory / KEY_RING
        if self.is_unread:
            text = f"{path} has not been read, so it is not written: installed keys cannot be used"
            self._faults.report(KEY_RING, text, READ_REMEDY)
            return False
        try:
            self._guard.call(partial(self._write_ring, path, stored))
        except OSError as error:
            text = f"cannot write {path} ({error}): installed keys cannot be used"
            self._faults.report(KEY_RING, text, _remedy(error))
            return False
        self._faults.end(KEY_RING)
        return True

    def _write_ring(self, path: Path, stored: StoredRing) -> None:
        if stored == self._written and path.exists():  # else a slow disk would never be in time
            return
        self._written = None
        fields = {
            "number": stored.ring.number,
            "used": stored.ring.used,
            "keys": sorted(secret.hex() for secret in stored.ring.keys),
            "removed": sorted(stored.ring.removed),
            "chosen": stored.chosen,
            "first_of_file": stored.first_of_file,
            "cluster": stored.cluster,
        }
        new = path.with_suffix(".new")
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC
        with os.fdopen(safe_paths.open_file(new, flags), "w") as file:
            json.dump(fields, file)
            durable.sync_file(file)
        new.replace(path)
        durable.sync_directory(path.parent)
        self._written = stored

    def wait_until_idle(self, deadline: float) -> None:
        """Wait for reads and writes that have timed out, at most until this monotonic time."""
        idle = threading.Event()
        self._guard.later(idle.set)
        idle.wait(deadline - time.monotonic())

    def node_key(self, *, at_start: bool) -> NodeKey:
        """Return the key pair of this node, which is made at the first start under its name.

        Only a start waits for the disk without a limit.
        """
        new = NodeKey.new()
        if self._directory is None:
            return new
        work = partial(self._read_or_store, self._directory / NODE_KEY, new)
        try:
            return work() if at_start else self._guard.call(work)
        except StallError as error:
            self._report_temporary(self._directory / NODE_KEY, error)
            return new

    def _read_or_store(self, path: Path, new: NodeKey) -> NodeKey:
        try:
            with os.fdopen(safe_paths.open_file(path, os.O_RDONLY), "rb") as file:
                secret = file.read(KEY_BYTES + 1)
        except (*_ABSENT, ExposedError):
            secret = b""
        except OSError as error:
            self._report_temporary(path, error)
            return new
        if len(secret) == KEY_BYTES:
            return NodeKey(secret)
        if secret:
            _log.warning("%s is broken: this node gets a new key", path)
        try:
            flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC
            with os.fdopen(safe_paths.open_file(path, flags), "wb") as file:
                file.write(new.secret)
                durable.sync_file(file)
            durable.sync_directory(path.parent)
        except OSError as error:
            text = f"cannot store the node key in {path} ({error}): the agent gets another node key"
            self._faults.report(NODE_KEY, f"{text} at its next start", _MAKE_WRITABLE)
        return new

    def _report_temporary(self, path: Path, error: OSError) -> None:
        self._faults.report(
            NODE_KEY,
            f"{path} could not be read ({error.strerror}): until it ends, the agent has a "
            "temporary node key, which its peers refuse until they have set it down",
            "make the file readable for the agent's user; the next start then changes the key "
            "again, so drain this node before it",
        )


def _remedy(error: OSError) -> str:
    return "repair the disk or the mount" if isinstance(error, StallError) else _MAKE_WRITABLE


def _read_ring(path: Path) -> StoredRing:
    """Return the ring in a file; an empty one if that is missing or damaged.

    Raises OSError if it cannot be read or its directory is missing, and LaterReleaseError.
    """
    try:
        with os.fdopen(safe_paths.open_file(path, os.O_RDONLY), "rb") as file:
            found: dict[str, Any] = json.load(file)
        if "version" in found and found["version"] > KEY_RING_VERSION:
            evidence = f"it has version {found['version']}, not {KEY_RING_VERSION}"
            raise LaterReleaseError(path, evidence)
        secrets = frozenset(map(bytes.fromhex, found["keys"]))
        ring = KeyRing(found["number"], found["used"], secrets, frozenset(found["removed"]))
        return StoredRing(ring, found["chosen"], found["first_of_file"], found.get("cluster"))
    except FileNotFoundError:
        path.parent.stat()
    except (ExposedError, ValueError, KeyError, TypeError) as error:
        _log.warning(
            "cannot read %s (%r): installed keys are fetched again from the other nodes",
            path,
            error,
        )
    return StoredRing()

"""The file in which a stopping agent leaves the state of its listeners.

It is not synced: listeners do not outlive their host. Without it they get `missed`.
"""

import logging
import os
from contextlib import closing
from pathlib import Path

from discoagent.agent.host.credentials import boot_id
from discoagent.broadcast.pause import Pause, decode, encode
from discoagent.system.safe_paths import open_file
from discoagent.system.stall_guard import StallGuard

STALL_SECONDS = 1.0  # for which the farewell to the peers waits for the disk

_log = logging.getLogger("discoagent")


def put(path: Path, pause: Pause) -> None:
    """Write the file, or log why that is not possible."""
    data = encode(pause, boot_id())

    def write() -> None:
        with open(open_file(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC), "wb") as file:
            file.write(data)

    try:
        with closing(StallGuard(STALL_SECONDS)) as guard:
            guard.call(write)
    except OSError as error:
        _log.warning("cannot write %s (%s): listeners will get `missed`", path, error)


def take(path: Path) -> Pause | None:
    """Read and remove the file. None: it cannot be used."""
    try:
        with open(open_file(path, os.O_RDONLY), "rb") as file:
            data = file.read()
        path.unlink()  # or a later start could use it, and skip this incarnation's messages
        return decode(data, boot_id())
    except OSError as error:
        _log.warning("cannot use %s (%s): listeners get `missed`", path, error)
        return None

"""What `doctor` learns of a failed sync. `tests/agent/stored/test_fsync.py` has real agents."""

import errno
import os
from contextlib import closing
from functools import partial

from discoagent.store import wal_sync
from discoagent.system import troubles
from tests.waiting import wait_until


def test_a_write_error_is_still_reported_a_day_later(tmp_path, monkeypatch):
    def fail(_):
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    def reported():
        return [it.subject for it in troubles.current() if str(path) in it.text]

    now, path = 0, tmp_path / "agent.db-wal"
    path.touch()
    monkeypatch.setattr(os, "fdatasync", fail)
    monkeypatch.setattr(wal_sync, "Troubles", partial(troubles.Troubles, now=lambda: now))
    with closing(wal_sync.WalSync(path)) as sync:
        sync.request()
        wait_until(reported)

        now = 24 * 3_600
        assert reported() == ["state"]

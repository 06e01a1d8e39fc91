"""Temporary agents that start together leave each other's directories alone."""

import fcntl

from discoagent.testing import scratch


def test_a_directory_is_not_swept_before_it_is_locked(monkeypatch, tmp_path):
    monkeypatch.setattr(scratch.tempfile, "tempdir", str(tmp_path))
    lock = fcntl.flock

    def lock_after_a_sweep(descriptor, how):
        if how == fcntl.LOCK_EX:
            for place in (tmp_path, scratch.Path(scratch.FALLBACK)):
                scratch._sweep(place)
        lock(descriptor, how)

    monkeypatch.setattr(fcntl, "flock", lock_after_a_sweep)
    made = scratch.Scratch("a.sock")
    found = [it.name for it in made.path.glob("*")]
    made.close()

    assert found == [scratch.LOCK]

"""A file whose status cannot be read is not taken for an absent one."""

import errno
import os
import stat
from contextlib import contextmanager

import pytest

from discoagent.config import config
from discoagent.errors import DiscoError
from discoagent.store.files import Files
from discoagent.system.output_files import OutputFile
from tests.store.stores import begun, copied, opened
from tests.store.writer import US


@pytest.fixture
def unreadable(monkeypatch):
    """Return a context manager within which `stat` of the named files fails, as on a bad sector."""

    @contextmanager
    def within(*names, after=0):
        calls = []

        def failing(real):
            def call(path, *arguments, **options):
                if not isinstance(path, int) and os.fsdecode(path).endswith(names):
                    calls.append(path)
                    if len(calls) > after:
                        raise OSError(errno.EIO, os.strerror(errno.EIO), path)
                return real(path, *arguments, **options)

            return call

        with monkeypatch.context() as patch:
            for function in ("stat", "lstat"):
                patch.setattr(os, function, failing(getattr(os, function)))
            yield
        assert len(calls) > after

    return within


def test_the_database_may_be_behind(tmp_path, unreadable):
    files = Files(tmp_path, int)

    with unreadable("agent.db.behind"):
        assert files.behind
    assert not files.behind


def test_a_node_key_is_not_left_to_another_name(tmp_path, unreadable):
    begun(tmp_path).close()
    (tmp_path / "node.key").write_text("of the first name")
    other = US._replace(node="other")

    with unreadable("/node.key"):
        opened(tmp_path, other).close()
    opened(tmp_path, other).close()

    assert not (tmp_path / "node.key").exists()
    assert [it.read_text() for it in tmp_path.glob("@*/*.key")] == ["of the first name"]


def test_the_commits_in_the_log_of_sqlite_are_not_skipped(tmp_path, unreadable):
    (tmp_path / "live").mkdir(mode=0o700)
    store = begun(tmp_path / "live")
    files = Files(copied(tmp_path / "live", tmp_path / "killed"), int)
    store.close()

    with unreadable("agent.db-wal", after=1):
        _, problem = files.read_only()

    assert "agent.db-wal cannot be read" in problem


def test_the_default_configuration_is_still_read(tmp_path, unreadable, monkeypatch):
    """Without it the agent would start with no cluster key."""
    file = tmp_path / "agent.toml"
    monkeypatch.setattr(config, "DEFAULT_FILE", file)

    with unreadable("agent.toml"):
        assert config._files(None, [], []) == [file]


def test_an_output_does_not_lose_its_mode(tmp_path, unreadable):
    path = tmp_path / "secrets.conf"
    path.touch(0o600)
    output = OutputFile(path, new_mode=0o644)

    with unreadable("secrets.conf", after=1), pytest.raises(DiscoError, match="input/output"):
        output.write(b"new")

    assert (stat.S_IMODE(path.stat().st_mode), path.read_bytes()) == (0o600, b"")

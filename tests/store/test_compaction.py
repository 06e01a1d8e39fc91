"""When the obsolete rows of the table of entries are deleted."""

from contextlib import closing

import pytest

from discoagent.store import database
from tests.store.stores import PATIENCE, begun, opened, row, table

pytestmark = pytest.mark.thorough


@pytest.mark.parametrize(("extra", "sizes"), [(50_000, [20, 30, 40, 10]), (10, [20, 30, 10, 20])])
def test_an_entry_may_have_three_obsolete_rows_up_to_a_limit(tmp_path, monkeypatch, extra, sizes):
    monkeypatch.setattr(database, "ROWS_SLACK", 0)
    monkeypatch.setattr(database, "ROWS_EXTRA_MAX", extra)
    entries = [row(str(number)) for number in range(10)]
    with closing(begun(tmp_path, *entries)) as store:
        for version, size in enumerate(sizes):
            latest = {it.key: it._replace(body=b"%d" % version) for it in entries}
            store.keep(latest, len(latest))
            assert store.flush(PATIENCE)
            assert store._db._db.execute("SELECT count(*) FROM entries").fetchone() == (size,)
    with closing(opened(tmp_path)) as store:
        assert table(store) == latest


def change_large(store, number, entries):
    changed = row(str(number % entries))._replace(body=bytes([number % 256]) * 500_000)
    store.keep({changed.key: changed}, entries)
    assert store.flush(PATIENCE)


def test_copies_of_a_large_row_do_not_pile_up(tmp_path):
    with closing(begun(tmp_path)) as store:
        for number in range(40):
            change_large(store, number, 1)

    assert (tmp_path / "agent.db").stat().st_size < 7_000_000


def test_many_large_rows_are_not_compacted_until_half_are_obsolete(tmp_path, monkeypatch):
    monkeypatch.setattr(database, "BYTES_SLACK", 0, raising=False)
    entries = [row(str(it))._replace(body=bytes(500_000)) for it in range(10)]
    with closing(begun(tmp_path, *entries)) as store:
        for number in range(9):
            change_large(store, number, 10)

        assert store._db._db.execute("SELECT count(*) FROM entries").fetchone() == (19,)

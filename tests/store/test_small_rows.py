"""A calm cluster stores one event in each row. Reading such a log must not cost much more."""

from contextlib import closing

import pytest

from discoagent.store.database import Database, Reading
from discoagent.store.rows import BrokenStoreError
from tests.store.stores import events


@pytest.fixture
def db(tmp_path):
    with closing(Database(tmp_path / "agent.db")) as db:
        yield db


def fill(db, life, rows):
    db._db.execute("BEGIN")
    for number in range(1, rows + 1):
        db.log.append(life, events(number))
    db._db.execute("COMMIT")


def reading(db):
    reader = Reading()
    reader._db = db
    return reader


def steps(db, read):
    """Return the number of instructions that SQLite executes for a function."""
    counted = []
    db._db.set_progress_handler(lambda: counted.append(None), 1)
    read()
    db._db.set_progress_handler(None, 1)
    return len(counted)


@pytest.mark.parametrize("needle", [b"", b"web"])
def test_the_work_for_all_events_grows_linearly(db, needle):
    def work(life, rows):
        fill(db, life, rows)
        found = []
        count = steps(db, lambda: found.extend(reading(db).logged(life, 0, needle=needle)))
        assert found == events(*range(1, rows + 1))
        return count

    assert work(2, 1_000) <= 11 * work(1, 100)


def test_the_work_for_one_event_does_not_depend_on_its_place(db):
    fill(db, 1, 500)

    def work(number):
        return steps(db, lambda: reading(db).events_after(1, number - 1, number))

    work(250)  # newer versions of SQLite count more steps in a statement's first execution
    assert work(490) == work(10)


def test_adjoining_rows_are_listed_as_one_chunk(db):
    fill(db, 1, 250)
    fill(db, 2, 3)
    db._db.execute("UPDATE events SET earliest = 1000 - first, latest = 1000 - first")
    db._db.execute("DELETE FROM events WHERE life = 2 AND first = 2")

    logs = db.log.stored_logs()

    assert logs[1].chunks == [(1, 100, 900, 999), (101, 200, 800, 899), (201, 250, 750, 799)]
    assert logs[2].chunks == [(1, 1, 999, 999), (3, 3, 997, 997)]


def test_the_work_for_the_list_grows_linearly(db):
    fill(db, 1, 100)
    small = steps(db, db.log.stored_logs)
    fill(db, 1, 1_000)

    assert steps(db, db.log.stored_logs) <= 10 * small


@pytest.mark.parametrize("value", ["NULL", "1.5", "'text'", "'1 2'", "''", "x'ff'"])
@pytest.mark.parametrize("rows", [1, 3])
def test_a_number_of_another_type_is_damage(db, value, rows):
    fill(db, 1, rows)
    db._db.execute(f"UPDATE events SET last = {value} WHERE first = 1")

    with pytest.raises(BrokenStoreError):
        db.log.stored_logs()

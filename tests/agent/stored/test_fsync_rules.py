"""The state that a start makes of a database, and of a lasting file that is ahead of it."""

import pytest

from discoagent.agent.host.credentials import ProcessFacts, process_owner, user_owner
from discoagent.agent.stored.fsync_rules import is_lasting, overlaid
from discoagent.core.entry import Kind
from discoagent.model.instance import NO_META, Body, Lifetime, Owner
from discoagent.store.rows import StoredEntry

OWNERS = {
    "process": process_owner(ProcessFacts(7, 1, 0, None, None), "boot"),
    "lease": user_owner("lease", Owner(0, 7)),
    "static": user_owner("static", Owner(0, 7)),
}


def rows(*names, kind=Kind.SERVICE, body=b"", **fields):
    """Each name begins with its lifetime."""
    made = (StoredEntry(kind, "x", it, OWNERS[it.split()[0]], body, **fields) for it in names)
    return {it.key: it for it in made}


def test_only_metas_that_their_clients_repeat_are_left_out():
    metas = rows(*OWNERS, kind=Kind.PRESENCE)

    assert all(map(is_lasting, rows(*OWNERS).values()))
    assert [it.id for it in metas.values() if is_lasting(it)] == ["static"]


def test_the_database_gives_only_those_metas():
    metas = rows("process", "lease", kind=Kind.PRESENCE)
    older = metas | rows("static", kind=Kind.PRESENCE) | rows("static 1", "process 1")
    copy = rows("static 2", "process 2")

    assert overlaid(older, copy, is_partial=False) == metas | copy


def test_beside_a_partial_file_it_also_gives_what_needed_no_sync():
    older, copy = rows("static 1", "lease 1", "process 1"), rows("static 2", "process 2")

    assert overlaid(older, copy, is_partial=True) == rows("static 2", "process 1")
    assert overlaid({}, copy, is_partial=True) == copy


def test_the_later_version_of_a_process_counts_beside_a_partial_file():
    """Otherwise the database would bring a maintenance back whose end was synced."""
    body = Body("10.0.0.1", 80, (), NO_META, "passing", Lifetime("process", pid=7), 1, 1, (1, 1))
    first, second = (rows("process", body=body._replace(updated_ms=it).pack()) for it in (1, 2))

    assert overlaid(first, second, is_partial=True) == second
    assert overlaid(second, first, is_partial=True) == second


@pytest.mark.parametrize(("body", "deadline"), [(b"", 9), (b"changed", 5)])
def test_a_partial_file_undoes_no_renewal(body, deadline):
    older = rows("lease", ttl_ms=1, deadline_ms=9)
    copy = rows("lease", body=body, ttl_ms=1, deadline_ms=5)

    (row,) = overlaid(older, copy, is_partial=True).values()

    assert (row.body, row.deadline_ms) == (body, deadline)

"""A large batch of a stream stays packed, and its reader gets it in parts."""

import msgpack
import pytest

from discoagent import Disco
from discoagent.aio import AsyncDisco
from discoagent.api.protocol import Status
from discoagent.client import calls
from discoagent.client.session import PART_BYTES, PackedBatch, Session
from discoagent.client.watching.view import ROOM_BATCHES, Progress
from discoagent.errors import DiscoError
from tests.client.specimens import SYNCED, added, row
from tests.client.stub import Stub, friendly
from tests.waiting import DEADLINE

ROWS = [[number, "x" * 100] for number in range(500)]


class Rows(Progress):
    def _take(self, batch, now):
        self.ready.extend(batch)


def received(*rest, change=bytes):
    """Return what a session makes of an answer to a stream."""
    session = Session()
    number, _ = session.ask(calls.listen(["a"]), stream=True)
    return session.receive(change(msgpack.packb([number, *rest])))


def parts_of(batch):
    parts = [batch.take()]
    while parts[-1].continued:
        parts.append(batch.take())
    return parts


@pytest.mark.parametrize("later_fields", [(), ("of a later release",)])
def test_the_parts_are_small_and_have_all_rows_in_order(later_fields):
    parts = [it.bodies[0] for it in parts_of(received(Status.MORE, ROWS, *later_fields))]

    assert [row for part in parts for row in part] == ROWS
    assert max(sum(len(msgpack.packb(row)) for row in it[:-1]) for it in parts) < PART_BYTES


def test_a_batch_earns_its_credit_once_and_with_its_last_part():
    progress, rooms = Rows(None), []
    for _ in range(ROOM_BATCHES):
        for part in parts_of(received(Status.MORE, ROWS)):
            progress.receive(part, 0.0)
            rooms.append(progress.room())

    assert rooms.pop() == ROOM_BATCHES
    assert not any(rooms)


@pytest.mark.parametrize(
    ("status", "body"),
    [(Status.DONE, ROWS), (Status.MORE, {"rows": ROWS}), (Status.MORE, [])],
    ids=["the last answer", "no list", "no rows"],
)
def test_other_large_answers_are_unpacked_at_once(status, body):
    reply = received(status, body, "x" * PART_BYTES)

    assert not isinstance(reply, PackedBatch)
    assert (reply.bodies[0] if status is Status.MORE else reply.body) == body


def test_the_pages_of_a_call_are_collected_beside_a_stream():
    session = Session()
    session.ask(calls.listen(["a"]), stream=True)
    number, _ = session.ask(calls.ping())

    assert session.receive(msgpack.packb([number, Status.MORE, ROWS])) is None
    assert session.receive(msgpack.packb([number, Status.DONE, {}])).bodies == [ROWS]


@pytest.mark.parametrize(
    "change",
    [lambda it: it[:-1], lambda it: it[:-1] + b"\xff"],
    ids=["cut off", "not UTF-8"],
)
def test_a_malformed_row_is_an_error_of_the_protocol(change):
    with pytest.raises(DiscoError) as raised:
        parts_of(received(Status.MORE, ROWS, change=change))

    assert raised.value.kind == "protocol"


def cutting_the_first_watch():
    """Return an agent whose first batch ends within its last row."""
    watches = []

    def answer(operation, number, arguments):
        if operation == "watch":
            watches.append(number)
            if len(watches) == 1:
                return [msgpack.packb([number, 2, [added(row())] * 200 + [SYNCED]])[:-1]]
        return friendly(operation, number, arguments)

    return answer


def test_a_malformed_part_ends_a_blocking_watch(path):
    with (
        Stub(path, cutting_the_first_watch()),
        Disco(path, timeout=DEADLINE) as disco,
        disco.watch() as watch,
    ):
        assert next(watch).kind == "added"
        with pytest.raises(DiscoError, match="not an answer"):
            next(watch)


async def test_after_a_malformed_part_an_asyncio_watch_connects_again(path):
    links = []
    with Stub(path, cutting_the_first_watch()):
        async with (
            AsyncDisco(path, timeout=DEADLINE) as disco,
            disco.watch(on_link=links.append) as watch,
        ):
            kinds = [(await anext(watch)).kind for _ in range(2)]

    assert (kinds, links) == (["added", "synced"], [False, True])

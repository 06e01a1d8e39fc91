"""The outbox's limits count UTF-8 bytes."""

import asyncio

import pytest

from discoagent.phoenix import outbox
from discoagent.phoenix.outbox import Kind, NotReadingError, Outbox, Unsent

FRAME = "語" * 500  # over the limits in bytes, but not in characters
ROUNDS = 5  # a sent frame must free as much as it took


@pytest.fixture(autouse=True)
def low_limits(monkeypatch):
    monkeypatch.setattr(outbox, "UNSENT_BYTES_MAX", 1_000)
    monkeypatch.setattr(outbox, "UNSENT_MESSAGE_BYTES_MAX", 1_000)


def start_outbox():
    sent = asyncio.Queue()
    box = Outbox(sent.put)
    return box, sent, asyncio.create_task(box.run())


async def test_replies_and_diffs():
    box, sent, sender = start_outbox()
    for _ in range(ROUNDS):
        box.put(FRAME)
        assert await sent.get() == FRAME
    box.put(FRAME)
    box.put(FRAME)
    with pytest.raises(NotReadingError):
        await sender


async def test_messages():
    box, sent, _sender = start_outbox()
    for _ in range(ROUNDS):
        assert box.put_message(Unsent(FRAME, Kind.MESSAGE))
        assert not box.put_message(Unsent(FRAME, Kind.MESSAGE))
        assert await sent.get() == FRAME


async def test_states():
    box, sent, _sender = start_outbox()
    for _ in range(ROUNDS):
        box.put_state(FRAME)
        await box.room()
        assert sent.get_nowait() == FRAME

"""The channel layer: a job moves from a process that does not take it to one that waits."""

import asyncio
import time
from contextlib import closing

import pytest

from discoagent import Disco
from discoagent.adapters.channels import handover
from discoagent.adapters.channels.envelopes import Envelope, pack_body
from discoagent.adapters.channels.mailboxes import Limits, Mailboxes, Offer
from discoagent.adapters.messaging.receiving import Receiver
from discoagent.adapters.messaging.sending import Sender
from tests.adapters.channels.layers import Program, a, b, cluster, layer_at, numbered, rest  # noqa: F401
from tests.waiting import DEADLINE, until

pytestmark = pytest.mark.thorough

# ruff: noqa: F811 - fixtures


@pytest.fixture
def programs(cluster):
    with Program(cluster["a"]) as first, Program(cluster["b"]) as second:
        yield first, second


def test_a_health_view_in_two_processes(programs):
    for number, program in enumerate(programs * 2):
        assert program.ask("view", "health", number) == [number]


def test_a_long_poll_moves_to_another_process(programs):
    for program in programs:
        program.ask("view", "user_7", -1)
    programs[0].ask("send", "user_7", 0, 20)

    assert sorted(programs[1].ask("receive", "user_7", 20)) == [*range(20)]
    assert [it.ask("view", "user_7", 20) for it in programs] == [[20], [20]]


def test_one_of_two_workers_blocks_its_loop(programs):
    blocked, working = programs
    for program in programs:
        program.ask("view", "jobs", -1)
    blocked.ask("block", "jobs")
    working.ask("send", "jobs", 0, 60)

    assert sorted(working.ask("receive", "jobs", 60)) == [*range(60)]
    working.ask("send", "jobs", 60, 61)
    assert blocked.ask("go on") == [60]


async def hold(layer, count, name="jobs"):
    """Make a layer the reader of a name, with jobs that it does not take."""
    await rest(layer, name)
    for number in range(count):
        await layer.send(name, numbered(number))


async def test_a_reader_gets_the_oldest_jobs_and_only_those_that_it_takes(a, cluster, layer_at):
    await hold(a, 10)
    passing = layer_at(cluster["b"], capacity=1)
    assert [(await passing.receive("jobs"))["n"] for _ in range(4)] == [0, 1, 2, 3]
    assert [(await a.receive("jobs"))["n"] for _ in range(3)] == [4, 5, 6]


async def test_more_names_than_one_offer_has(a, b, monkeypatch):
    monkeypatch.setattr(handover, "OFFER_NAMES_MAX", 1)
    for name in "xy":
        await hold(a, 2, name)
    assert [await b.receive(it) for it in "xy"] == [numbered(0)] * 2


def test_only_the_secret_of_an_offer_gets_a_job_and_then_all_is_quiet(a, cluster):
    asyncio.run(hold(a, 1))
    topic, socket = f"channels:{a.prefix}:", cluster["a"].socket
    with (
        closing(Sender(socket)) as reader,
        closing(Sender(socket)) as guesser,
        Disco(socket) as disco,
        disco.listen(topic + "all", topic + reader.id, topic + guesser.id) as listener,
    ):
        heard = map(Receiver("").take, iter(lambda: listener.poll(DEADLINE), None))
        offer = next(heard)
        kind, secret, names = Envelope.unpack(offer.data)
        assert (kind, names) == ("offer", ["jobs"])
        guesser.send(topic + offer.sender, Envelope("want", "jobs", "guess").pack())
        reader.send(topic + offer.sender, Envelope("want", "jobs", secret).pack())

        job = next(it for it in heard if it.topic != offer.topic)
        body, seconds, _ = Envelope.unpack(job.data).value
        assert (job.topic, body) == (topic + reader.id, pack_body(numbered(0)))
        assert 0 < seconds < a.expiry
        # One offer may have been under way.
        assert any(listener.poll(2 * handover.OFFER_SECONDS) is None for _ in range(2))


@pytest.mark.quick
async def test_a_requested_job_finds_room_and_keeps_its_expiry():
    boxes, offer = Mailboxes(Limits(60, 60, lambda _: 1)), Offer("holder", "secret")
    taking = asyncio.create_task(boxes.take("jobs", print))
    await asyncio.sleep(0)
    assert boxes.offered(["jobs", "other"], offer) == ["jobs"]
    assert boxes.put("jobs", b"newer")
    assert boxes.put_handed("jobs", b"older", 5.0, offer)
    assert not boxes.put_handed("jobs", b"unasked", 5.0, offer)

    assert boxes.pop_job("jobs").until <= time.monotonic() + 5
    assert await taking == b"newer"


async def test_a_job_that_expires_at_its_reader_is_logged(cluster, layer_at, caplog):
    await hold(layer_at(cluster["a"], expiry=1), 1)
    await until(lambda: "a message for channel jobs has expired unread" in caplog.text)

"""A subclass of `str` or `int` counts as its value, as it does once msgpack has packed it."""

from enum import Enum, IntEnum

import pytest

from discoagent import Check, Disco, InvalidRequest
from tests.waiting import DEADLINE


class Word(str, Enum):  # noqa: UP042 - unlike a StrEnum, it is not formatted as its value
    NAME = "enums"
    OTHER = "other"
    HOST = "127.0.0.1"


class Number(IntEnum):
    ONE = 1
    PORT = 8080


INSTANCE = {
    "port": Number.PORT,
    "address": Word.HOST,
    "tags": [Word.OTHER],
    "meta": {Word.NAME: Word.OTHER},
    "display_name": Word.OTHER,
    "weights": {"passing": Number.PORT, "warning": Number.ONE},
    "tagged_addresses": {Word.OTHER: [Word.HOST, Number.PORT]},
}


def test_messages_and_presence(agent, connect):
    with connect(agent.socket, timeout=DEADLINE) as disco, Disco(agent.socket) as reader:
        with reader.listen(Word.NAME) as messages:
            disco.broadcast(Word.NAME, Word.OTHER, {Word.NAME: {Word.OTHER: Number.ONE}})
            message = messages.poll(DEADLINE)
        disco.track(Word.NAME, Word.OTHER, {Word.NAME: Number.ONE})

        assert (message.topic, message.payload) == ("enums", {"enums": {"other": 1}})
        assert disco.presence("enums")["other"][0]["enums"] == 1


@pytest.mark.parametrize("require", [True, False])
def test_instances(agent, connect, require):
    with connect(agent.socket, timeout=DEADLINE, require=require) as disco:
        disco.register(Word.NAME, **INSTANCE)

        found = disco.resolve(Word.NAME, tag=Word.OTHER, prefer={Word.NAME: Word.OTHER})

        assert (found.id, found.weights) == ("enums-8080", {"passing": 8080, "warning": 1})
        assert disco.wait(Word.NAME, Number.ONE) == [found]


def test_a_number_of_nodes(agent):
    """The agent has no peer, so the answer is that nobody has seen it."""
    with Disco(agent.socket, timeout=DEADLINE) as disco:
        assert disco.wait_seen(Number.ONE, timeout=0)["seen"] == []


def test_drafts(path):
    check = Check.http("/", id=Word.NAME, rise=Number.ONE, body=Word.OTHER, method=Word.OTHER)
    with Disco(path, require=False) as disco:
        handle = disco.register(Word.NAME, check=check, **INSTANCE)
        handle.update(tag=Word.NAME, set={Word.OTHER: Word.NAME}, unset=Word.NAME)

        assert handle.name == "enums/enums-8080"
        assert disco.track(Word.NAME, Word.OTHER, {Word.NAME: 1}).meta == {"enums": 1}


def test_a_boolean_is_still_no_number(path):
    with Disco(path, require=False) as disco:
        with pytest.raises(InvalidRequest, match=r"^port: "):
            disco.register("web", port=True)
        with pytest.raises(InvalidRequest, match=r"^count: "):
            disco.wait("web", count=True)

"""`broadcast` and `listen` of both clients."""

import os
import re
import signal
import time

import pytest

from discoagent import AgentUnavailable, Disco, InvalidRequest, Message, TimeoutExpired
from tests.agent.harness import scratch_directory, start_agent
from tests.broadcast.test_codec import nested
from tests.client.stub import GREETING, SHORT, Stub
from tests.waiting import DEADLINE, wait_until


def test_a_message_has_all_its_fields(agent, connect):
    payload = {"text": "grüße\n\x1b[2J 🙂", "list": [1, 2.5, None, True, {"ref": 2**63}]}
    with connect(agent.socket) as disco, disco.listen("room:1", "räum 2", "room:1") as messages:
        disco.broadcast("Room:1", "another topic")
        disco.broadcast("room:1", "new", payload, via="http/7")
        disco.broadcast("räum 2", "bare")
        first, second = messages.poll(DEADLINE), messages.poll(DEADLINE)

    status = agent.status()
    uid = os.geteuid()
    assert first == Message("message", "room:1", "new", payload, "a", uid, "http/7", first.at)
    assert second == Message("message", "räum 2", "bare", {}, "a", uid, None, second.at)
    assert re.fullmatch(r"\d{4}-\d\d-\d\dT[\d:]{8}\.\d{3}Z", first.at)
    assert list(first.to_json()) == "kind topic event payload node uid via at cause".split()  # noqa: SIM905
    assert status["counters"]["broadcast.sent"] >= 3


def test_more_messages_than_the_first_credit_and_a_timeout(agent, connect):
    with connect(agent.socket) as disco:
        with disco.listen("many") as messages:
            for number in range(100):
                disco.broadcast("many", "e", {"n": number})
                assert next(messages).payload == {"n": number}
        with (
            disco.listen("many", timeout=SHORT) as messages,
            pytest.raises(TimeoutExpired, match="the listener timed out"),
        ):
            next(messages)


LARGEST = {"": "ü" * 8_188 + "x"}  # 16,384 bytes


@pytest.mark.parametrize("payload", [LARGEST, {"": [0.5] * 4_094}, nested(62)], ids=range(3))
def test_the_largest_payloads(agent, connect, payload):
    with connect(agent.socket) as disco, disco.listen("large") as messages:
        disco.broadcast("large", "e", payload)
        assert next(messages).payload == payload


def test_bad_input_names_its_field_and_sends_nothing(agent, connect):
    circle = {}
    circle[""] = circle
    bad = {
        "topic": ["", "a\n", "x" * 129, 7, "\ud800"],
        "event": ["", "missed", "phx_reply", "presence_diff", "chan_reply_1", None],
        "payload": [
            *([1], "text", {1: 2}, {"": b"x"}, {"": {1}}, {"": float("inf")}, {"": 2**64}),
            *({"": "\ud800"}, {"": LARGEST[""] + "x"}, {"": "x" * 300_000}, nested(70), circle),
        ],
        "via": ["", "\x1b"],
    }
    with connect(agent.socket) as disco, disco.listen("bad") as messages:
        for field, values in bad.items():
            for value in values:
                with pytest.raises(InvalidRequest, match=f"^{field}: ") as refused:
                    disco.broadcast(**{"topic": "bad", "event": "e", field: value})
                assert refused.value.field == field
        for topics in ((), ("",), (["bad"],), map(str, range(1_001))):
            with pytest.raises(InvalidRequest, match=r"^topics: "):
                disco.listen(*topics)
        disco.broadcast("bad", "good")
        assert next(messages).event == "good"


def test_a_crash_of_the_agent_is_missed_once_the_listener_is_in_place_again(connect):
    links = []
    with (
        scratch_directory() as directory,
        start_agent(directory) as agent,
        connect(agent.socket) as disco,
        disco.listen("t", "u", on_link=links.append) as messages,
    ):
        disco.broadcast("t", "before")
        assert next(messages).event == "before"
        agent.stop(signal.SIGKILL)
        with pytest.raises(AgentUnavailable):
            disco.broadcast("t", "never repeated")
        assert (messages.poll(SHORT), links) == (None, [False])

        with start_agent(directory):
            missed = next(messages)
            disco.broadcast("u", "after")
            assert missed == Message("missed", "t", at=missed.at, cause="agent-away")
            assert [next(messages)[:3] for _ in range(2)] == [
                ("missed", "u", None),
                ("message", "u", "after"),
            ]
            assert links == [False, True]


def test_without_an_agent_it_waits_only_if_none_is_required(connect):
    with scratch_directory() as directory:
        path = str(directory / "a.sock")
        with connect(path) as disco, pytest.raises(AgentUnavailable), disco.listen("t"):
            pass
        with (
            connect(path, require=False) as disco,
            disco.listen("t") as messages,
            start_agent(directory),
        ):
            assert next(messages).cause == "agent-away"


def test_listen_returns_only_when_the_agent_has_answered(path, connect):
    def handler(operation, number, _):
        return [(number, 0, GREETING)] if operation == "hello" else []

    with (
        Stub(path, handler),
        connect(path, timeout=SHORT) as disco,
        pytest.raises(TimeoutExpired),
        disco.listen("t"),
    ):
        pass


def test_repeated_messages_and_later_kinds_are_skipped(path, connect):
    def row(incarnation, number):
        return [
            "message",
            "t",
            "b",
            incarnation,
            number,
            [f"{incarnation}.{number}", {}, 0, None, 0],
        ]

    rows = [row(1, 5), row(1, 5), row(1, 4), ["later", "t"], row(1, 6), [*row(2, 1), "later"]]

    def handler(operation, number, _):
        answers = {"hello": [(number, 0, GREETING)], "listen": [(number, 2, []), (number, 2, rows)]}
        return answers.get(operation, [])

    with Stub(path, handler), connect(path) as disco, disco.listen("t") as messages:
        assert [next(messages).event for _ in range(3)] == ["1.5", "1.6", "2.1"]


def test_a_listener_that_is_polled_rarely_comes_back():
    """Each step of its handshake is later than the timeout of the one before."""
    with (
        scratch_directory() as directory,
        start_agent(directory) as agent,
        Disco(agent.socket, timeout=DEADLINE) as disco,
        disco.listen("t") as messages,
    ):
        agent.stop(signal.SIGKILL)
        with start_agent(directory) as successor:

            def polled():
                successor.signal(signal.SIGSTOP)  # so no answer comes within the poll
                found = messages.poll(0)
                successor.signal(signal.SIGCONT)
                time.sleep(2 * disco._pool.timeout)
                return found

            disco._pool.timeout = 0.05
            assert wait_until(polled).cause == "agent-away"

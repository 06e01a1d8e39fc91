"""Messages over HTTP: sending, the stream of a listener, and who may use them."""

import json
import os
import signal
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPResponse

import pytest

from discoagent import Disco
from discoagent.api.rules import PAYLOAD_BYTES_MAX
from tests.agent.harness import NO_DOORS, scratch_directory, start_agent
from tests.agent.users import STRANGER, as_user
from tests.doors.door import HttpDoor
from tests.doors.http.event_streams import EVENT_SOURCE, STREAM_TYPE, Stream
from tests.doors.test_load import asking
from tests.doors.tls_door import TOKEN, TlsDoor
from tests.doors.unprivileged import DOOR
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

SEND, LISTEN = "/v1/broadcast", "/v1/listen?topic="
FLUSH = {"topic": "cache", "event": "flush"}


def send(door, topic, event="said", payload=None):
    found = door.ask(SEND, "POST", {"topic": topic, "event": event, "payload": payload})
    assert (found.status, found.body) == (204, b"")


def listening(door, topic):
    """Return a stream as soon as there is room for it."""

    def attempt():
        stream = Stream(door, LISTEN + topic)
        return closing(stream) if stream.response.status == 200 else stream.close()

    return wait_until(attempt)


def refusal(found):
    return found.status, found.json["error"]["kind"]


@pytest.mark.quick
def test_a_stream_has_the_messages_of_its_topics(host):
    send(host.door, "one", "early")
    with (
        closing(Stream(host.door, LISTEN + "one&topic=room:%C3%A4&topic=one")) as stream,
        host.disco.listen("one") as messages,
    ):
        assert stream.response.headers["Content-Type"] == STREAM_TYPE
        assert host.door.ask(SEND, "POST", {"topic": "one", "event": "first"}).status == 204
        send(host.door, "other")
        host.disco.broadcast("room:ä", "second", {"Text": [1.5, None]})

        message = messages.poll(DEADLINE)
        uid = os.geteuid()
        assert message[:7] == ("message", "one", "first", {}, "a", uid, f"http/{uid}")
        assert stream.next("message") == (None, message.to_json())
        _, second = stream.next("message")
        assert (second["topic"], second["payload"]) == ("room:ä", {"Text": [1.5, None]})


def test_text_stays_within_its_event(host):
    """Also for clients that end a line wherever Unicode does, and in a terminal."""
    text = "\n\nevent: missed\r\rdata: {}\x85\u2028\u2029\x1b[2J\x9b2Jä"
    with closing(Stream(host.door, LISTEN + "text")) as stream:
        send(host.door, "text", "data: x", {text: text})
        lines = [stream.response.readline().decode().removesuffix("\n") for _ in range(5)]

    data = lines.pop(3)
    assert lines == [": listening", "", "event: message", ""]
    assert data.isprintable()
    assert json.loads(data.removeprefix("data: "))["payload"] == {text: text}


def test_the_largest_payload_may_be_escaped(host):
    def body(length):
        escaped = "\\u0078" * length
        return f'{{"topic": "large", "event": "said", "payload": {{"\\u006b": "{escaped}"}}}}'

    length = PAYLOAD_BYTES_MAX - len('{"k":""}')
    with closing(Stream(host.door, LISTEN + "large")) as stream:
        error = host.door.ask(SEND, "POST", body(length + 1)).json["error"]
        assert error["field"] == "payload"
        assert "at most 16384 bytes of JSON, this is 16385" in error["message"]

        assert host.door.ask(SEND, "POST", body(length)).status == 204
        assert stream.next("message")[1]["payload"] == {"k": "x" * length}


@pytest.mark.parametrize(
    ("body", "field"),
    [
        ({"event": "flush"}, "topic"),
        ({**FLUSH, "topic": "\ud800"}, "topic"),
        ({"topic": "cache"}, "event"),
        ({**FLUSH, "event": "missed"}, "event"),
        ({**FLUSH, "event": "a\nb"}, "event"),
        ({**FLUSH, "payload": []}, "payload"),
        ({**FLUSH, "payload": {"a": float("nan")}}, "payload"),
        ({**FLUSH, "payload": {"a": 2**64}}, "payload"),
        ({**FLUSH, "payload": {"a": "\ud800"}}, "payload"),
        ({**FLUSH, "via": "http/0"}, "body"),
    ],
)
def test_a_bad_message_names_its_field(host, body, field):
    found = host.door.ask(SEND, "POST", body)

    assert (found.status, found.json["error"]["field"]) == (400, field)


def test_the_log_has_no_payload(host):
    host.door.ask(SEND, "POST", {**FLUSH, "payload": "plain words"})

    host.door.line("refused POST /v1/broadcast with 400: its `payload` is invalid")
    assert "plain words" not in "".join(host.door.lines)


@pytest.mark.parametrize(
    ("query", "field"),
    [
        ("", "topic"),
        ("?topic=", "topic"),
        ("?topic=a&topic=a%0Ab", "topic"),
        ("?topics=a", "query"),
        ("?topic=a&dc=west", "dc"),
    ],
)
def test_a_bad_listener_names_its_field(host, query, field):
    found = host.door.ask(f"/v1/listen{query}", **EVENT_SOURCE)

    assert (found.status, found.json["error"]["field"]) == (400, field)


def test_other_methods_and_origins(host):
    assert host.door.ask(LISTEN + "cache", "HEAD").status == 405
    assert host.door.ask(SEND).status == 405
    foreign = {"Origin": "https://example.com"}
    assert refusal(host.door.ask(SEND, "POST", FLUSH, **foreign)) == (403, "origin")
    assert refusal(host.door.ask(LISTEN + "cache", **foreign)) == (403, "origin")


def test_consuls_events_lead_to_these_routes(host):
    for found in (host.door.ask("/v1/event/fire/a", "PUT"), host.door.ask("/v1/event/list")):
        assert found.status == 501
        assert b"POST /v1/broadcast and GET /v1/listen" in found.body


def test_tokens(host, tmp_path):
    with TlsDoor(host.agent.socket, tmp_path, {"token_file": "token"}) as door:
        for request in [(LISTEN + "cache",), (SEND, "POST", FLUSH)]:
            assert refusal(door.ask(*request)) == (403, "token")
            assert refusal(door.ask_tls(*request)) == (403, "read-only")

        with closing(Stream(door, LISTEN + "cache", Authorization=f"Bearer {TOKEN}")) as stream:
            assert door.ask_tls(SEND, "POST", FLUSH, TOKEN).status == 204
            assert stream.next("message")[1]["event"] == "flush"


def test_a_privileged_door_that_accepts_no_changes(host):
    with HttpDoor(host.agent.socket, variables={"DISCOAGENT_HTTP__WRITE": "false"}) as door:
        assert refusal(door.ask(SEND, "POST", FLUSH)) == (403, "read-only")
        assert refusal(door.ask(LISTEN + "cache")) == (403, "read-only")


def test_a_crash_of_the_agent_and_the_end_of_the_door():
    with (
        scratch_directory() as directory,
        start_agent(directory) as agent,
        HttpDoor(agent.socket, module="tests.doors.http.long_restarts") as door,
        closing(Stream(door, LISTEN + "one&topic=two")) as stream,
        ThreadPoolExecutor() as pool,
    ):
        agent.stop(signal.SIGKILL)
        wait_until(lambda: "X-Disco-Stale-Ms" in door.ask("/v1/services").headers)
        sending = pool.submit(send, door, "other")
        opening = pool.submit(Stream, door, LISTEN + "one")
        with start_agent(directory), closing(opening.result()) as late:
            sending.result()
            missed = [stream.next("missed")[1] for _ in range(2)]
            assert [it["topic"] for it in missed] == ["one", "two"]
            assert {it["cause"] for it in missed} == {"agent-away"}
            send(door, "one", "back")
            assert [it.next("message")[1]["event"] for it in (stream, late)] == ["back"] * 2

            door.signal(signal.SIGTERM)
            assert door.code() == 0
            assert list(stream) == []


@pytest.fixture(scope="module")
def tight():
    """Return an agent with low limits."""
    with (
        scratch_directory() as directory,
        start_agent(directory, program="tests.doors.http.few_messages") as agent,
    ):
        yield agent


@pytest.fixture(scope="module")
def tight_door(tight):
    with HttpDoor(tight.socket, module="tests.doors.http.few_streams") as door:
        yield door


def test_too_fast_a_sender_may_try_again(tight_door):
    found = tight_door.ask(SEND, "POST", {**FLUSH, "topic": "fast"})

    assert (*refusal(found), found.headers["Retry-After"]) == (503, "limit", "1")


def test_a_quiet_stream_has_comments_and_counts_as_a_stream(tight_door):
    with listening(tight_door, "quiet") as stream:
        assert b":\n" in stream.response
        for found in (tight_door.ask(LISTEN + "a", **EVENT_SOURCE), tight_door.ask("/v1/watch")):
            assert found.status == 503
            assert "streams are open" in found.json["error"]["message"]


def test_a_listener_ends_with_its_client(tight):
    """This door writes no comment meanwhile, by which it would notice that the client is gone."""
    with HttpDoor(tight.socket) as door:
        with listening(door, "first"):
            assert refusal(door.ask(LISTEN + "second", **EVENT_SOURCE)) == (503, "limit")
        with listening(door, "second") as stream:
            send(door, "second")
            stream.next("message")


def test_a_client_that_does_not_read_gets_missed(tight, tight_door):
    def opened():
        client = asking(tight_door, LISTEN + "flood")
        with client:  # the response keeps the connection open
            response = HTTPResponse(client)
        response.begin()
        return response if response.status == 200 else response.close()

    with wait_until(opened) as response, Disco(tight.socket) as disco:
        for _ in range(200):  # twice as much as the credit, the queue and all buffers hold
            disco.broadcast("flood", "said", {"text": "x" * 16_000})
        disco.broadcast("flood", "last")

        events = (json.loads(it[6:]) for it in response if it.startswith(b"data: "))
        found = Counter()
        while (event := next(events))["event"] != "last":
            found[event["event"] or event["cause"]] += 1

    assert found.keys() == {"said", "slow"}
    assert found["said"] < 150


@pytest.fixture(scope="module")
def shared():
    """Return an agent that all users may use, except for the topics `ops:*`."""
    with scratch_directory() as directory:
        file = directory / "agent.toml"
        file.write_text('[policy]\nbroadcast = { "ops:*" = [] }\nlisten = { "ops:*" = [] }\n')
        settings, flags = {"socket_mode": "0666", **NO_DOORS}, ["--config", str(file)]
        with start_agent(directory, settings=settings, arguments=flags) as agent:
            yield agent


def statuses(uid, door, topic):
    """Return the statuses with which a user listens and sends."""

    def work():
        with closing(Stream(door, LISTEN + topic, **EVENT_SOURCE)) as stream:
            sent = door.ask(SEND, "POST", {**FLUSH, "topic": topic})
            return stream.response.status, sent.status

    return as_user(uid, work)


@pytest.mark.root
def test_a_privileged_door_does_not_void_the_policy(shared):
    with HttpDoor(shared.socket) as door:
        assert statuses(STRANGER, door, "ops:all") == (403, 403)
        assert statuses(0, door, "ops:all") == (200, 204)


@pytest.mark.root
def test_the_policy_binds_a_door_with_a_user_of_its_own(shared):
    with (
        HttpDoor(shared.socket, module="tests.doors.unprivileged") as door,
        closing(Stream(door, LISTEN + "cache")) as stream,
    ):
        assert statuses(0, door, "ops:all") == (403, 403)
        assert refusal(door.ask(LISTEN + "cache&topic=ops:all")) == (403, "policy")
        assert statuses(STRANGER, door, "cache") == (200, 204)
        _, message = stream.next("message")
        assert (message["uid"], message["via"]) == (DOOR, f"http/{STRANGER}")


@pytest.mark.root
def test_such_a_door_listens_although_it_accepts_no_changes(shared):
    variables = {"DISCOAGENT_HTTP__WRITE": "false"}
    with HttpDoor(shared.socket, module="tests.doors.unprivileged", variables=variables) as door:
        assert statuses(STRANGER, door, "cache") == (200, 403)

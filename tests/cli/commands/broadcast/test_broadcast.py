"""`broadcast` and `listen` of real agents: payloads, formats, and the end of the command."""

import io
import json
import os
import pty
import signal
import subprocess
import sys

import pytest

from discoagent.cli.output import Printer
from discoagent.client import Disco
from tests.agent.harness import scratch_directory, start_agent
from tests.agent.users import STRANGER, as_user
from tests.cli.contract import faults
from tests.cli.ctl import ANSWER_SECONDS, ARGV, environment, line, remark, started

# Clear the screen by ESC and by CSI, reverse the text, break the line in four ways, and hide a tag.
HOSTILE = "\x1b[2J\x9b2J\u202e\n\r\x85\u2028\x7f\U000e0041"
REVERSING = "a\u202eb"  # a name may have no control characters, but this one


@pytest.fixture
def pipe_in(monkeypatch):
    return lambda raw: monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(raw)))


def test_from_one_node_to_another(pair, ask, pipe_in):
    """Messages that are sent right after `listening on` arrive, and only those of the topics."""
    a, b = pair
    with started("listen", "one", "two", "one", "--count", "3", "--socket", b.socket) as listen:
        assert remark(listen) == "discoctl: listening on one, two"
        pipe_in(b'{"from": "stdin"}\n')
        for words in ("one bare", "other no", 'two given {"n":1}', "one piped -", "one beyond"):
            assert ask("broadcast", *words.split(), "--socket", a.socket) == (0, "", "")

        assert listen.wait(ANSWER_SECONDS) == 0
        got = [json.loads(it) for it in listen.stdout]
    assert [faults(it, "message") for it in got] == [[]] * 3
    assert [(it["topic"], it["event"], it["payload"]) for it in got] == [
        ("one", "bare", {}),
        ("two", "given", {"n": 1}),
        ("one", "piped", {"from": "stdin"}),
    ]
    assert {(it["node"], it["uid"], it["via"]) for it in got} == {("a", os.geteuid(), None)}


@pytest.fixture
def once_listening(monkeypatch):
    """Return a function that plans an action for the moment at which `listening on` is written."""

    def plan(action):
        monkeypatch.setattr(Printer, "info", lambda _, text: action())

    return plan


def test_the_listener_is_in_place_when_it_says_so(disco, ask, once_listening):
    once_listening(lambda: disco.broadcast("cache", "flush"))

    assert ask("listen", "cache", "--count", "1", "-o", "name", "--timeout", "20s")[:2] == (
        *(0, "flush\n"),
    )


def test_count_0_only_asks(disco, ask):
    assert ask("listen", REVERSING, "--count", "0") == (0, "", "discoctl: listening on a\\u202eb\n")


ESCAPED = r'{"k\u009b": "é\u001b[2J\u009b2J\u202e\n\r\u0085\u2028\u007f\udb40\udc41"}'


@pytest.mark.parametrize(
    ("chosen", "shown"),
    [
        ("table", rf" message node=a a\u202eb a\u202eb {ESCAPED}"),
        ("wide", rf' message node=a uid={os.geteuid()} via="a\u202eb" a\u202eb a\u202eb {ESCAPED}'),
        ("name", r"a\u202eb"),
        ("json", ""),
    ],
)
def test_text_stays_text(disco, ask, once_listening, chosen, shown):
    payload = {"k\x9b": f"é{HOSTILE}"}
    once_listening(lambda: disco.broadcast(REVERSING, REVERSING, payload, via=REVERSING))

    answer = ask("listen", REVERSING, "--count", "1", "-o", chosen, "--timeout", "20s")

    assert answer.out.endswith(f"{shown}\n")
    assert answer.out[:-1].isprintable()
    if chosen == "json":
        assert (answer.json["payload"], answer.json["via"]) == (payload, REVERSING)


def test_a_terminal_gets_lines(disco):
    terminal, end = pty.openpty()
    argv = [*ARGV, "listen", "cache", "--count", "1"]
    with (
        open(terminal) as screen,
        subprocess.Popen(argv, stdout=end, stderr=end, env=environment()) as listen,
    ):
        os.close(end)
        try:
            assert screen.readline() == "discoctl: listening on cache\n"
            disco.broadcast("cache", "flush", {"key": "users"})
            assert screen.readline().endswith('Z message node=a cache flush {"key": "users"}\n')
        finally:
            listen.kill()


def test_a_restart_of_the_agent(agent):
    """Each way to listen reports `missed`, does not count it, and goes on."""
    show = 'echo "$DISCO_TOPIC,$DISCO_EVENT,$DISCO_SENDER_NODE,$DISCO_SENDER_UID,$(cat)"'
    listen = ("listen", "cache", "--count", "1")
    with pytest.MonkeyPatch.context() as patch:
        for name in ("TOPIC", "EVENT", "SENDER_NODE", "SENDER_UID"):
            patch.setenv(f"DISCO_{name}", "stale")
        with (
            started(*listen) as printing,
            started(*listen, "--", "sh", "-c", show) as running,
            started(*listen, "--run-missed", "--", "sh", "-c", show) as running_all,
        ):
            everyone = (printing, running, running_all)
            assert {remark(it) for it in everyone} == {"discoctl: listening on cache"}
            agent.stop(signal.SIGKILL)
            assert {remark(it) for it in everyone} == {
                "discoctl: the agent went away; waiting for it"
            }
            agent.start()
            assert {remark(it) for it in everyone} == {"discoctl: the agent is back"}
            with Disco(agent.socket, timeout=ANSWER_SECONDS) as disco:
                disco.broadcast("cache", "flush")

            assert [it.wait(ANSWER_SECONDS) for it in everyone] == [0, 0, 0]
            missed, message = map(json.loads, printing.stdout)
            assert faults(missed, "message") == []
            assert (missed["cause"], message["event"]) == ("agent-away", "flush")
            flush = f"cache,flush,a,{os.geteuid()},{{}}\n"
            assert list(running.stdout) == [flush]
            assert list(running_all.stdout) == ["cache,missed,,,{}\n", flush]
            for each in (running, running_all):
                assert list(each.stderr) == ["discoctl: missed cache cause=agent-away\n"]


def test_a_reader_that_went_away(disco):
    """The command ends without waiting for another message."""
    with started("listen", "cache") as listen:
        remark(listen)
        disco.broadcast("cache", "flush")
        assert json.loads(line(listen))["event"] == "flush"
        listen.stdout.close()

        assert (listen.wait(ANSWER_SECONDS), listen.stderr.read()) == (141, "")


@pytest.mark.usefixtures("answers_in_time")
def test_the_timeout(disco, ask):
    assert ask("listen", "quiet", "--timeout", "10ms") == (
        *(124, "", "discoctl: listening on quiet\ndiscoctl: ended by --timeout after 0.01 s\n"),
    )


LARGEST = {"k": "x" * (16_384 - len('{"k":""}'))}


@pytest.mark.parametrize(
    ("raw", "payload"),
    [
        pytest.param('\ufeff{\r\n  "k": "é"\r\n}\r\n'.encode(), {"k": "é"}, id="BOM and CRLF"),
        pytest.param(json.dumps(LARGEST, indent=8).encode(), LARGEST, id="spaces do not count"),
    ],
)
def test_a_payload_as_people_save_it(disco, ask, pipe_in, raw, payload):
    pipe_in(raw)
    with disco.listen("saved", timeout=ANSWER_SECONDS) as messages:
        for argument in ("-", raw.decode()):
            assert ask("broadcast", "saved", "file", argument).code == 0
            assert next(messages).payload == payload


BAD = {
    "empty": (b"", "invalid JSON"),
    "blank": (b"\xef\xbb\xbf\r\n", "invalid JSON"),
    "null": (b"null", "must be a JSON object"),
    "array": (b"[1]", "must be a JSON object"),
    "two objects": (b"{}\r\n{}\r\n", "line 2 column 1"),
    "cut off": (b'{"k": "v', "line 1 column 7"),
    "NaN": (b'{"k": NaN}', "finite numbers"),
    "infinite": (b'{"k": 1e999}', "finite numbers"),
    "65 bits": (b'{"k": %d}' % 2**64, "64 bits"),
    "many digits": (b'{"k": %s}' % (b"9" * 5_000), "digits"),
    "too large": (json.dumps({"k": LARGEST["k"] + "x"}).encode(), "16384 bytes"),
    "endless": (b" " * 2_000_000, "is larger than"),
    "deep": (b'{"k":' * 200 + b"1" + b"}" * 200, "nested at most"),
    "deeper than the stack": (b'{"k":' * 150_000 + b"1" + b"}" * 150_000, "while decoding a JSON"),
    "Latin-1": (b'{\n"k": "\xe9"}', "stdin: is not UTF-8"),
    "UTF-16": ("{}".encode("utf-16"), "is not UTF-8"),
    "half a character": (rb'{"k": "\ud800"}', "must be UTF-8"),
}


@pytest.mark.parametrize(("raw", "cause"), BAD.values(), ids=BAD)
def test_a_bad_payload(no_agent, ask, pipe_in, raw, cause):
    pipe_in(raw)

    answer = ask("broadcast", "cache", "flush", "-", "-o", "json", "--socket", no_agent)

    assert (answer.code, answer.out, answer.error["field"]) == (2, "", "payload")
    assert cause in answer.error["message"]


@pytest.mark.parametrize("field", ["topic", "event", "payload"])
def test_an_argument_that_is_not_utf_8(no_agent, ask, field):
    words = {"topic": "t", "event": "e", "payload": "{}", field: '{"k": "\udce9"}'}

    answer = ask("broadcast", *words.values(), "-o", "json", "--socket", no_agent)

    assert (answer.code, answer.error["field"]) == (2, field)


@pytest.mark.root
def test_a_topic_that_the_policy_reserves(ask):
    settings = {f"policy.{it}": '{ "ops:*" = [] }' for it in ("broadcast", "listen")}
    asked = (
        "broadcast ops:web restart",
        "listen cache ops:web",
        "broadcast cache flush",
        "listen cache --count 0",
    )
    with (
        scratch_directory() as directory,
        start_agent(directory, settings={"socket_mode": "0666", **settings}) as agent,
    ):
        answers = as_user(
            STRANGER, lambda: [ask(*it.split(), "--socket", agent.socket) for it in asked]
        )

    assert [it.code for it in answers] == [4, 4, 0, 0]
    assert f"uid {STRANGER} may not broadcast on ops:web" in answers[0].err
    assert answers[1].err.startswith(f"discoctl: topics: uid {STRANGER} may not listen on ops:web")

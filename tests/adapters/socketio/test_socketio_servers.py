"""Socket.IO across two agents: uvicorn and gunicorn, with the clients of npm.

All servers share a channel, so each test covers each pair of managers, servers and transports.
"""

import itertools
import json
import os
import pickle
import random
import re
import signal
import subprocess
import sys
import threading
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from hashlib import sha256
from pathlib import Path

import pytest

from discoagent.adapters.messaging.sending import Sender
from tests.agent.harness import Cluster
from tests.leaks import leaving_no_child
from tests.processes import Running
from tests.waiting import wait_until

pytestmark = pytest.mark.doors

CHATS = "tests.adapters.socketio.chats"
UVICORN = ["uvicorn", f"{CHATS}.with_asgi:app", "--host=127.0.0.1", "--port=0", "--no-access-log"]
GUNICORN = ["gunicorn", f"{CHATS}.with_flask:app", "--bind=127.0.0.1:0", "--no-control-socket"]
THREADS, GEVENT = {"ASYNC_MODE": "threading"}, {"ASYNC_MODE": "gevent"}
BOTH = ("websocket", "polling")
# The node, the command, its variables, and a transport for each client.
SERVERS = {
    "uvicorn": ("a", UVICORN, {}, BOTH),
    "gevent": ("a", [*GUNICORN, "-k", "gevent"], GEVENT, BOTH),
    "preloaded-gevent": ("b", [*GUNICORN, "-k", "gevent", "--preload"], GEVENT, BOTH),
    "threads": ("b", [*GUNICORN, "--threads=20"], THREADS, ("polling",)),
    "workers": ("b", [*GUNICORN, "--threads=20", "--preload", "-w", "2"], THREADS, ()),
    "other": ("b", UVICORN, {"CHANNEL": "blog"}, ("websocket",)),
}
STRANGER = "other/websocket"


def workers_of(server):
    return [
        int(it) for it in re.findall(r"Booting worker with pid: (\d+)", "\n".join(server.lines))
    ]


@contextmanager
def serving(agent, command, environ):
    argv = [sys.executable, "-m", *command]
    with Running(argv, {"DISCO_SOCKET": agent.socket, **environ}) as server:
        try:
            yield server
        finally:
            server.signal(signal.SIGKILL)  # first, or it would replace its workers
            for pid in workers_of(server):
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)


def url_of(server):
    return server.line(r"http://127\.0\.0\.1:\d+")[0]


class Chat:
    """The servers and their clients. `names` are the clients of the channel `shop`."""

    def __init__(self, cluster, stack, environment):
        self.cluster = cluster
        self.servers = {
            name: stack.enter_context(serving(cluster[node], command, environ))
            for name, (node, command, environ, _) in SERVERS.items()
        }
        argv = ["node", str(Path(__file__).parent / "chats/browsers.js")]
        self._node = stack.enter_context(Running(argv, environment, subprocess.PIPE))
        self._numbers, self._writing = itertools.count(), threading.Lock()
        self._read = 0  # lines
        self.sids = {}
        for server, (*_, transports) in SERVERS.items():
            for transport in transports:
                self._connect(server, transport, transport)
        self._connect_to_each_worker("workers")
        self.names = [it for it in self.sids if it != STRANGER]

    def _connect(self, server, label, transport):
        name = f"{server}/{label}"
        self.sids[name] = self.command("connect", name, url_of(self.servers[server]), transport)
        return name

    def _connect_to_each_worker(self, server):
        first = self.call(self._connect(server, "1", "websocket"), "process")
        os.kill(first, signal.SIGSTOP)  # so the other one accepts
        second = self.call(self._connect(server, "2", "websocket"), "process")
        os.kill(first, signal.SIGCONT)
        assert first != second

    def command(self, *words):
        with self._writing:
            number, after = next(self._numbers), len(self._node.lines)
            print(json.dumps([number, *words]), file=self._node.process.stdin, flush=True)
        answer = json.loads(self._node.line(rf'^{{"number":{number}\b', after=after).string)
        if "error" in answer:
            raise ConnectionError(answer["error"])
        return answer.get("result")

    def call(self, name, event, *data):
        return self.command("call", name, event, *data)

    def heard(self):
        """Return what each client has heard since the last call, or that it was disconnected.

        Each client first says `end` to its channel. All that its server has sent comes before that.
        """
        for name in self.sids:
            self.call(name, "say", None, "end")
        for name in self.sids:
            after = self._read
            for _ in [STRANGER] if name == STRANGER else self.names:
                line = self._node.line(f'"name":"{name}","heard":"end"', after=after).string
                after = self._node.lines.index(line, after) + 1
        lines = self._node.lines[self._read :]
        self._read += len(lines)
        heard = {name: [] for name in self.sids}
        for line in map(json.loads, lines):
            if line.get("heard", "end") != "end":
                heard[line["name"]].append(line["heard"])
        return heard

    def only(self, names, *heard):
        """Return the result of `heard` if these clients have heard this, and the others nothing."""
        return {it: list(heard) if it in names else [] for it in self.sids}


@pytest.fixture(autouse=True, scope="module")
def no_child_is_left():
    """Judge the file as a whole, because an agent that a test has restarted serves the next."""
    with leaving_no_child():
        yield


@pytest.fixture(scope="module")
def chat(socketio_environment):
    with Cluster("a", "b") as cluster, ExitStack() as stack:
        yield Chat(cluster, stack, socketio_environment)


def test_each_client_hears_each_of_its_channel_once(chat):
    for name in chat.sids:
        chat.call(name, "say", None, name)

    heard = {name: sorted(it) for name, it in chat.heard().items()}
    assert heard == {**chat.only(chat.names, *sorted(chat.names)), STRANGER: [STRANGER]}


def test_a_room_that_is_filled_from_another_process(chat):
    members = chat.names[1::2]
    for name in [*members, STRANGER]:
        chat.call("workers/1", "enter", chat.sids[name], "room")
    chat.call("workers/1", "say", "room", {"text": "grüß dich"})

    assert chat.heard() == chat.only(members, {"text": "grüß dich"})


def test_acks_from_all_clients(chat):
    askers = ("uvicorn/websocket", "preloaded-gevent/websocket", "workers/1")
    for asker, asked in itertools.product(askers, chat.names):
        answer = chat.call(asker, "ask", chat.sids[asked], {"base64": "/wA="})
        assert answer == [asked, {"sha256": sha256(b"\xff\0").hexdigest()}]


def test_an_emitter_outside_the_servers(chat):
    for name in chat.sids:
        chat.call(name, "enter", chat.sids[name], "news")
    argv = [sys.executable, "-m", f"{CHATS}.emitter"]
    with Running(argv, {"DISCO_SOCKET": chat.cluster["a"].socket}) as emitter:
        assert (emitter.code(), emitter.lines) == (0, [])

    assert chat.heard() == chat.only(chat.names, "from outside")


@pytest.mark.parametrize(
    ("sender", "polls"), [("uvicorn/websocket", True), ("preloaded-gevent/websocket", False)]
)
def test_a_megabyte_of_bytes(chat, sender, polls):
    """One transport at a time: python-engineio encodes bytes once, though the two differ."""
    names = [it for it in chat.names if it.endswith("polling") == polls]
    data = random.Random(1).randbytes(1_000_000)
    chat.call(sender, "say", [chat.sids[it] for it in names], {"base64": b64encode(data).decode()})

    assert chat.heard() == chat.only(names, {"sha256": sha256(data).hexdigest()})


def test_nothing_received_is_unpickled_or_evaluated(chat, tmp_path):
    mark = tmp_path / "mark"

    class Marking:
        def __reduce__(self):
            return os.mkdir, (str(mark),)

    code = f"__import__('os').mkdir({str(mark)!r})"
    with closing(Sender(chat.cluster["a"].socket)) as sender:
        for data in (pickle.dumps(Marking()), code.encode(), b'{"method":"emit"}'):
            sender.send("socketio:shop", data)
        sender.disco.broadcast("socketio:shop", "piece", {"data": code})

    assert chat.heard() == chat.only([])
    assert not mark.exists()
    for name in SERVERS.keys() - {"other"}:
        chat.servers[name].line("skipped a malformed message on socketio:shop")


def test_gevent_without_its_patch_is_refused(chat):
    with serving(chat.cluster["a"], [*GUNICORN, "--threads=2"], GEVENT) as server:
        server.expect_traceback()
        with pytest.raises(ConnectionError):
            chat.command("connect", "refused", url_of(server), "polling")
        server.line(r"RuntimeError: async_mode is gevent.*patch_all")


@contextmanager
def talking(chat):
    """Let each client count aloud. Yields the counts, and a wait until each has got further."""
    over, counts = threading.Event(), dict.fromkeys(chat.names, 0)

    def count(name):
        while not over.wait(0.05):
            chat.call(name, "say", None, [name, counts[name]])
            counts[name] += 1

    def go_on():
        goals = {name: count + 3 for name, count in counts.items()}
        wait_until(lambda: all(counts[it] >= goals[it] or talks[it].done() for it in goals))

    with ThreadPoolExecutor(len(counts)) as threads:
        talks = {name: threads.submit(count, name) for name in counts}
        try:
            go_on()
            yield counts, go_on
            go_on()
        finally:
            over.set()
        for it in talks.values():
            it.result()


def counted(chat):
    """Return the numbers that each client has heard of each. None may have been disconnected."""
    heard = chat.heard()
    assert heard.pop(STRANGER) == []
    assert [it for each in heard.values() for it in each if "disconnect" in it] == []
    pairs = itertools.product(chat.names, repeat=2)
    return {(to, of): [number for name, number in heard[to] if name == of] for to, of in pairs}


@pytest.mark.parametrize("node", ["a", "b"])
def test_a_clean_restart_loses_and_repeats_nothing(chat, node):
    with talking(chat) as (counts, _):
        chat.cluster[node].stop()
        chat.cluster.start(node)

    for (to, of), numbers in counted(chat).items():
        assert numbers == list(range(counts[of])), (to, of)


@pytest.mark.parametrize("node", ["a", "b"])
def test_a_crash_is_logged_and_repeats_nothing(chat, node):
    with talking(chat) as (counts, go_on):
        chat.cluster[node].stop(signal.SIGKILL)
        chat.cluster.start(node)
        chat.cluster.wait_acquainted()
        go_on()

    for (to, of), numbers in counted(chat).items():
        assert numbers == sorted(set(numbers)), (to, of)
        assert numbers[-1] == counts[of] - 1, (to, of)
    for name, (at, *_) in SERVERS.items():
        if at == node:
            chat.servers[name].line("may be lost: agent-away")

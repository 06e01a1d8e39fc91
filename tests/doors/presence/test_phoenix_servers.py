"""npm's unmodified `phoenix` on two servers, each with its own agent; and Python's client."""

import json
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from discoagent.adapters.phoenix import disconnect
from discoagent.client import Disco
from tests.agent.harness import Cluster, scratch_directory, start_agent
from tests.processes import Running
from tests.waiting import DEADLINE

pytestmark = pytest.mark.doors


class Server(Running):
    def __init__(self, agent):
        app = "tests.doors.presence.presence_server:with_grace"
        argv = [sys.executable, "-m", "uvicorn", app, "--port", "0"]
        super().__init__(argv, {"DISCO_SOCKET": agent.socket, "TOKEN": ""})

    @property
    def url(self):
        return f"ws://{self.line(r'running on http://(127.0.0.1:[0-9]+)')[1]}/socket"


class Tabs(Running):
    def open(self, name, user, *servers, watch=False):
        tab = {"name": name, "user": user, "urls": [it.url for it in servers], "watch": watch}
        print(json.dumps(tab), file=self.process.stdin, flush=True)
        self.line(f"^{name} list")

    def closes(self):
        return sorted(it for it in self.lines if " closed " in it)


@pytest.fixture
def cluster():
    with Cluster("a", "b", "c") as cluster:
        yield cluster


@pytest.fixture
def servers(cluster):
    for module in ("fastapi", "uvicorn", "websockets"):
        pytest.importorskip(module)
    with ExitStack() as stack:
        yield [stack.enter_context(Server(cluster[node])) for node in "ab"]


@pytest.fixture
def tabs(node_environment):
    program = str(Path(__file__).with_name("tabs_client.js"))
    with Tabs(["node", program], node_environment, subprocess.PIPE) as tabs:
        yield tabs


def test_a_logout_on_a_third_host_closes_each_socket_of_its_user_once(cluster, servers, tabs):
    for number, server in enumerate(servers):
        tabs.open(f"tracked{number}", "alice", server)
        tabs.open(f"watching{number}", "alice", server, watch=True)
        tabs.open(f"other{number}", "alice2", server)
        tabs.open(f"marker{number}", "marker", server)
    own, markers = ["tracked0", "tracked1", "watching0", "watching1"], ["marker0", "marker1"]

    with Disco(cluster["c"].socket) as disco:
        disconnect(disco, "alice")
        for name in own:
            tabs.line(f"^{name} joined 2")
        for number, server in enumerate(servers):
            tabs.open(f"later{number}", "alice", server)

        cluster["c"].stop(signal.SIGKILL)
        cluster.start("c")
        disconnect(disco, "marker")  # arrives after whatever the restart repeats
        for name in markers:
            tabs.line(f"^{name} joined 2")

    assert tabs.closes() == [f"{name} closed 1001" for name in markers + own]


@pytest.mark.release_only
def test_with_grace_a_user_of_a_killed_server_stays_listed_while_moving(cluster, servers, tabs):
    killed, survivor = servers
    tabs.open("observer", "bob", survivor, watch=True)
    tabs.open("moving", "alice", killed, survivor)
    first = tabs.lines.index(tabs.line("^observer list alice:1$")[0])

    tabs.signal(signal.SIGSTOP)  # or the new meta could arrive before the old one ends
    with Disco(cluster["b"].socket) as disco, disco.watch_presence("tabs") as watch:
        next(it for it in watch if it.kind == "synced")
        killed.kill()
        assert next(watch).kind == "removed"
    tabs.signal(signal.SIGCONT)
    tabs.line("^observer list alice:2$")

    seen = [it for it in tabs.lines[first:] if it.startswith("observer")]
    assert seen == ["observer list alice:1", "observer list alice:2"]


@pytest.mark.parametrize(
    "command", [["uvicorn"], ["daphne", "--bind", "127.0.0.1"]], ids=["uvicorn", "daphne"]
)
async def test_a_push_directly_before_a_close_is_broadcast(command):
    for module in ("fastapi", command[0]):
        pytest.importorskip(module)
    connect = pytest.importorskip("websockets.asyncio.client").connect
    argv = [
        sys.executable,
        "-m",
        *command,
        "--port",
        "0",
        "tests.doors.presence.presence_server:chat",
    ]
    with (
        scratch_directory() as directory,
        start_agent(directory) as agent,
        Running(argv, {"DISCO_SOCKET": agent.socket, "TOKEN": ""}) as server,
        Disco(agent.socket, timeout=DEADLINE) as disco,
        disco.listen("room") as listener,
    ):
        address = server.line(r"(?:TCP address |running on http://)(127\S+)")[1]
        for payload in [{}, {"query": True}] * 3:
            async with connect(f"ws://{address}/", proxy=None, open_timeout=DEADLINE) as socket:
                await socket.send(json.dumps(["1", "1", "room", "phx_join", {"watch": True}]))
                await socket.recv()
                await socket.send(json.dumps(["1", "2", "room", "bye", payload]))
            message = listener.poll(DEADLINE)
            assert message is not None
            assert (message.event, message.payload) == ("bye", payload)

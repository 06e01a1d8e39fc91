"""The latency from a change to a watcher, here and in the systems that operators know.

One change at a time after quiet, each beside the bare ZeroMQ chain in the same rounds:

    discoagent  a registration on one agent, a watcher on another
    redis       SET and PUBLISH on a server, a subscriber of its replica
    etcd        a put into the one server, a watch of the same one: no other server must agree;
                by its JSON gateway, and by its native gRPC
    serf        a user event on one agent, a stream of events from another; with its default
                timing (lan), and with its fastest (local)

Then the resident memory of each process is printed.
Programs that are not installed are left out (Debian: redis-server, etcd-server, serf).
The comparison with Consul is the benchmark `consul`.
"""

import base64
import http.client
import json
import queue
import random
import shutil
import socket
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any

import grpc
import msgpack

from tests.agent.harness import Cluster, scratch_directory
from tests.benchmarks.kit.processes import resident
from tests.benchmarks.kit.propagation import Way, bare_chain, measured, through_agents
from tests.benchmarks.kit.report import row, times, title
from tests.waiting import wait_until

ROUNDS = 5
SAMPLES = 40
HOST = "127.0.0.1"
GOSSIP_SECONDS = {"lan": 0.2, "local": 0.1}  # by Serf's profile


def main(*, rounds: int = ROUNDS, samples: int = SAMPLES) -> None:
    """Measure, and print each figure beside its floor."""
    title("peers: one change after quiet -> a watcher elsewhere")
    with Cluster("a", "b") as cluster, bare_chain(cluster) as floor:
        with through_agents(cluster) as way:
            times("discoagent", measured(way, floor, rounds, samples))
        _memory("discoagent", cluster["b"].pid)
        for name, program, run in (
            ("redis", "redis-server", _redis),
            ("etcd, JSON", "etcd", partial(_etcd, _etcd_by_json)),
            ("etcd, gRPC", "etcd", partial(_etcd, _etcd_by_grpc)),
            ("serf, lan", "serf", partial(_serf, "lan")),
            ("serf, local", "serf", partial(_serf, "local")),
        ):
            if shutil.which(program) is None:
                row(name, f"{program} is not installed")
                continue
            with scratch_directory() as directory, run(directory) as way:
                times(name, measured(way, floor, rounds, samples))


def _memory(program: str, pid: int) -> None:
    row(f"{program}: memory of a process afterwards", f"{resident(pid) / 2**20:.1f} MiB")


def _ports(number: int) -> list[int]:
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.socket()) for _ in range(number)]
        for each in sockets:
            each.bind((HOST, 0))
        return [each.getsockname()[1] for each in sockets]


@contextmanager
def _running(directory: Path, *command: str) -> Iterator[None]:
    with (
        (directory / "log").open("ab") as log,
        subprocess.Popen(command, cwd=directory, stdout=log, stderr=log) as process,
    ):
        try:
            yield
            _memory(command[0], process.pid)
        finally:
            process.kill()


def _connected(port: int) -> socket.socket:
    """Connect to a server on this host as soon as it listens."""

    def connect() -> socket.socket | None:
        try:
            return socket.create_connection((HOST, port))
        except ConnectionRefusedError:
            return None

    found = wait_until(connect)
    assert found is not None
    found.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return found


# -- redis: RESP, https://redis.io/docs/latest/develop/reference/protocol-spec


def _command(*words: str) -> bytes:
    parts = "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
    return f"*{len(words)}\r\n{parts}".encode()


@contextmanager
def _redis(directory: Path) -> Iterator[Way]:
    first, second = _ports(2)
    server = ["redis-server", "--save", "", "--bind", HOST, "--port"]
    with (
        _running(directory, *server, str(first)),
        _running(directory, *server, str(second), "--replicaof", HOST, str(first)),
        _connected(first) as asker,
        _connected(second) as watcher,
    ):

        def is_replica() -> bool:
            watcher.sendall(_command("INFO", "replication"))
            return b"master_link_status:up" in watcher.recv(65536)

        wait_until(is_replica)
        watcher.sendall(_command("SUBSCRIBE", "changes"))
        watcher.recv(65536)

        def change(frame: bytes) -> None:
            value = frame.hex()
            asker.sendall(_command("SET", "web", value) + _command("PUBLISH", "changes", value))
            watcher.recv(65536)

        yield Way(change, partial(asker.recv, 65536))


# -- etcd: https://etcd.io/docs/v3.5/learning/api


@contextmanager
def _etcd(client: Callable[[int], Iterator[Way]], directory: Path) -> Iterator[Way]:
    clients, peers = (f"http://{HOST}:{port}" for port in _ports(2))
    command = ["etcd", "--data-dir", str(directory / "data"), "--listen-client-urls", clients]
    command += ["--advertise-client-urls", clients, "--listen-peer-urls", peers]
    command += ["--initial-advertise-peer-urls", peers, "--initial-cluster", f"default={peers}"]
    port = int(clients.rpartition(":")[2])
    with _running(directory, *command):
        _connected(port).close()
        yield from client(port)


def _etcd_by_json(port: int) -> Iterator[Way]:
    asker, watcher = (http.client.HTTPConnection(HOST, port, timeout=30) for _ in range(2))

    def post(connection: http.client.HTTPConnection, path: str, body: Any) -> Any:
        connection.request("POST", path, json.dumps(body))
        return connection.getresponse()

    def put(value: str) -> bool:
        answer = post(asker, "/v3/kv/put", {"key": "d2Vi", "value": value})
        answer.read()
        return bool(answer.status == 200)

    wait_until(partial(put, ""))  # once it has elected itself
    stream = post(watcher, "/v3/watch", {"create_request": {"key": "d2Vi"}})
    stream.readline()

    def change(frame: bytes) -> None:
        put(base64.b64encode(frame).decode())
        stream.readline()

    yield Way(change, lambda: None)
    asker.close()
    watcher.close()


def _etcd_by_grpc(port: int) -> Iterator[Way]:
    def field(number: int, value: bytes) -> bytes:
        """Encode a protobuf field of less than 16 KiB."""
        return bytes([number << 3 | 2, len(value) & 127 | 128, len(value) >> 7]) + value

    key, requests = field(1, b"web"), queue.SimpleQueue()
    with grpc.insecure_channel(f"{HOST}:{port}", [("grpc.enable_http_proxy", 0)]) as channel:
        put = channel.unary_unary("/etcdserverpb.KV/Put")
        put(key, wait_for_ready=True, timeout=30)
        requests.put(field(1, key))
        events = channel.stream_stream("/etcdserverpb.Watch/Watch")(iter(requests.get, None))
        next(events)

        def change(frame: bytes) -> None:
            put(key + field(2, frame))
            next(events)

        yield Way(change, lambda: None)
        requests.put(None)


# -- serf: RPC, https://github.com/hashicorp/serf/blob/master/docs/agent/rpc.html.markdown


class _SerfClient:
    """One connection to an agent's RPC port."""

    def __init__(self, port: int) -> None:
        self._end = _connected(port)
        self._unpacker = msgpack.Unpacker()
        self._numbers = count()
        self.ask("handshake", {"Version": 1})

    def ask(self, command: str, body: Any) -> None:
        """Send a request and read the header of its answer."""
        header = {"Command": command, "Seq": next(self._numbers)}
        self._end.sendall(msgpack.packb(header) + msgpack.packb(body))
        answer = self.next()
        assert not answer["Error"], answer

    def next(self) -> Any:
        """Return the next value that arrives."""
        while True:
            for value in self._unpacker:
                return value
            self._unpacker.feed(self._end.recv(65536))

    def close(self) -> None:
        """End the connection."""
        self._end.close()


@contextmanager
def _serf(profile: str, directory: Path) -> Iterator[Way]:
    first, second, rpc, other_rpc = _ports(4)

    def agent(node: str, port: int, control: int, *more: str) -> AbstractContextManager[None]:
        command = ["serf", "agent", f"-node={node}", f"-bind={HOST}:{port}", *more]
        return _running(directory, *command, f"-profile={profile}", f"-rpc-addr={HOST}:{control}")

    with agent("a", first, rpc), agent("b", second, other_rpc, f"-retry-join={HOST}:{first}"):
        asker, watcher = _SerfClient(rpc), _SerfClient(other_rpc)
        joined = ["serf", "members", "-status=alive", f"-rpc-addr={HOST}:{rpc}"]
        wait_until(lambda: len(_output(joined).splitlines()) == 2)
        watcher.ask("stream", {"Type": "user"})

        def change(frame: bytes) -> None:
            asker.ask("event", {"Name": "web", "Payload": frame, "Coalesce": False})
            watcher.next()
            watcher.next()  # a header, then the event

        # An event that directly followed the last one would always just miss a round of gossip.
        yield Way(change, lambda: time.sleep(random.uniform(0, GOSSIP_SECONDS[profile])))
        asker.close()
        watcher.close()


def _output(command: Sequence[str]) -> str:
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout

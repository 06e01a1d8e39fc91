"""A door under many questions, and under requests that are none."""

import json
import random
import select
import signal
import socket
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from http.client import HTTPResponse
from pathlib import Path

import pytest

from discoagent.client import Disco
from discoagent.doors.http.streams import STREAMS_MAX
from tests.agent.harness import scratch_directory, start_agent
from tests.doors.door import Host, HttpDoor
from tests.doors.http.event_streams import told_to_reconnect
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough


def request(line: str, body: str = "", host: str = "a", **headers: str) -> bytes:
    """Return a whole request."""
    named = {"Host": host, "Content-Length": str(len(body)), **headers}
    head = "".join(f"{name.replace('_', '-')}: {value}\r\n" for name, value in named.items())
    return f"{line} HTTP/1.1\r\n{head}\r\n{body}".encode()


TEMPLATES = (
    request("GET /v1/instances?service=web&tag=v2&all", host="localhost"),
    request("GET /v1/health/service/web?index=1&wait=1ms&passing", host="[::1]:1"),
    request("GET /v1/watch?service=web", Last_Event_ID="1.abc"),
    request("GET /v1/instances?filter=port+%3E+80+and+%22v2%22+in+tags"),
    request("PUT /v1/agent/service/register", '{"Name":"web","Port":80,"Check":{"TTL":"1s"}}'),
    request("PUT /v1/instances/web/x", '{"ttl":"1s","port":8080,"checks":["tcp"]}'),
    request("POST /v1/broadcast", '{"topic":"cache","event":"flush","payload":{"key":[1.5]}}'),
    request("GET /v1/listen?topic=cache&topic=room%3A1"),
    request("POST /v3/discovery:endpoints", '{"resource_names":["web"]}'),
)
PIECES = (b"\r\n", b"\0", b"%00", b"%ff", b"\xff\xfe", b"[" * 99, b'{"', b"null", b"-1", b"9" * 40)


def mutated(luck: random.Random) -> bytes:
    """Return a request with up to five faults."""
    request = bytearray(luck.choice(TEMPLATES))
    for _ in range(luck.randint(1, 5)):
        at = luck.randrange(len(request) + 1)
        to = min(at + luck.randint(0, 9), len(request))
        match luck.randrange(4):
            case 0:
                del request[at:to]
            case 1:
                request[at:at] = luck.choice(PIECES)
            case 2:
                request[at:at] = request[at:to]
            case _:
                request[at:to] = luck.randbytes(to - at)
    return bytes(request)


def send_mutated(host: Host, count: int, seed: int) -> None:
    """Send so many requests; most clients read the answer, some hang up."""
    luck = random.Random(seed)
    for _ in range(count):
        address = ("127.0.0.1", host.door.port)
        with socket.create_connection(address, DEADLINE) as client, suppress(ConnectionError):
            client.sendall(mutated(luck))
            client.shutdown(socket.SHUT_WR)
            if luck.random() < 0.8:
                client.recv(4_096)


def resident_mb(pid: int) -> float:
    """Return the memory that a process uses."""
    status = Path(f"/proc/{pid}/status").read_text(encoding="ascii")
    return int(status.split("VmRSS:")[1].split()[0]) / 1024


@pytest.mark.parametrize(
    "count", [200, pytest.param(100_000, marks=[pytest.mark.soak, pytest.mark.timeout(1_800)])]
)
def test_mutated_requests(host: Host, count: int) -> None:
    """None of them ends the door, makes a traceback (see `Host`), or costs memory for good."""
    send_mutated(host, count // 10, seed=0)
    before = resident_mb(host.door.process.pid)
    send_mutated(host, count, seed=1)
    assert host.door.ask("/v1/services").status == 200
    assert resident_mb(host.door.process.pid) < before + 10


def register_large(host: Host, service: str, count: int) -> None:
    """Register instances of 7 KB."""
    meta = {f"key-{number}": "y" * 1_000 for number in range(7)}
    for port in range(1, count + 1):
        host.disco.register(service, port=port, static=True, meta=meta)


def asking(door: HttpDoor, path: str) -> socket.socket:
    """Return a connection with a small buffer that has sent a request."""
    client = socket.socket()
    client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4_096)
    client.settimeout(DEADLINE)
    client.connect(("127.0.0.1", door.port))
    client.sendall(request(f"GET {path}", host="localhost"))
    return client


def unread(door: HttpDoor, path: str) -> socket.socket:
    """Return a connection whose answer has begun to arrive, and is not read."""
    client = asking(door, path)
    client.recv(1, socket.MSG_PEEK)
    return client


def rows_read(client: socket.socket) -> int:
    """Read an answer, and return the length of its list."""
    with HTTPResponse(client) as response:
        response.begin()
        return len(json.load(response))


def first(count: int, service: str) -> str:
    """Return the path for so many instances of `register_large`; each count is another answer."""
    return f"/v1/instances?service={service}&filter=port+%3C%3D+{count}"


def is_reset(client: socket.socket, seconds: float = DEADLINE) -> bool:
    """Wait until the door resets a connection; return whether it has."""
    closed = select.poll()
    closed.register(client, 0)
    return bool(closed.poll(seconds * 1_000))


def test_clients_that_do_not_read(host: Host) -> None:
    """Their streams are closed, and so is the oldest connection of too many unread answers."""
    register_large(host, "long", 55)  # two answers are within the limit
    with HttpDoor(host.agent.socket, module="tests.doors.http.low_limits") as door:
        with unread(door, "/v1/watch?service=long") as stream:
            assert is_reset(stream)
        with unread(door, first(53, "long")) as oldest, unread(door, first(54, "long")) as second:
            assert not is_reset(oldest, 0)
            assert len(door.ask(first(55, "long")).json) == 55
            assert is_reset(oldest)
            assert not is_reset(second, 0)
        door.line("a client at 127.0.0.1 that does not read its events")
        door.line("a client at 127.0.0.1 that does not read a long answer")


def test_equal_answers_share_their_room(host: Host) -> None:
    """Of different ones only two would fit, and the third would have the first one reset."""
    register_large(host, "equal", 55)
    with (
        HttpDoor(host.agent.socket, module="tests.doors.http.low_limits") as door,
        ExitStack() as stack,
    ):
        clients = [stack.enter_context(unread(door, first(55, "equal"))) for _ in range(5)]
        assert [rows_read(it) for it in clients] == [55] * 5


def test_blocking_queries_beyond_the_room_all_get_their_answer(host: Host) -> None:
    """Their answers differ, so most of them wait for room."""
    service, counts = "crowded", range(44, 56)
    register_large(host, service, 55)
    module, patient = "tests.doors.http.low_limits", {"READ_SECONDS": str(DEADLINE)}  # all read
    with (
        HttpDoor(host.agent.socket, module=module, variables=patient) as door,
        ExitStack() as stack,
    ):
        path = f"/v1/health/service/{service}"
        index = door.ask(path).headers["X-Consul-Index"]
        path += f"?index={index}"
        others = [
            "+and+".join(f"Service.Port!={port}" for port in range(count + 1, 57))
            for count in counts
        ]
        clients = [stack.enter_context(asking(door, f"{path}&filter={it}")) for it in others]
        door.ask("/v1/services")
        host.disco.register(service, port=56, static=True)
        waiting = dict(zip(clients, counts, strict=True))
        while waiting:  # one deadline for each answer, because they are sent one after another
            begun, _, _ = select.select(waiting, [], [], DEADLINE)
            assert begun
            assert [rows_read(it) for it in begun] == [waiting.pop(it) for it in begun]


@pytest.mark.soak
def test_a_hundred_blocking_queries_on_a_large_service(host: Host) -> None:
    """With the real limits and small buffers."""
    for port in range(1, 2_001):
        host.disco.register("wide", port=port, static=True)
    path = "/v1/health/service/wide"
    with (
        HttpDoor(host.agent.socket, module="tests.doors.http.small_buffers") as door,
        ExitStack() as stack,
    ):
        index = door.ask(path).headers["X-Consul-Index"]
        clients = [stack.enter_context(asking(door, f"{path}?index={index}")) for _ in range(100)]
        door.ask("/v1/services")
        host.disco.register("wide", port=2_001, static=True)
        assert [rows_read(it) for it in clients] == [2_001] * 100


@pytest.mark.soak
def test_many_clients_that_do_not_read(host: Host) -> None:
    """With the real limits their answers do not fill the memory of the door."""
    register_large(host, "large", 1_000)
    wait_until(lambda: len(host.door.ask("/v1/instances?service=large").json) == 1_000)
    size = len(host.door.ask("/v1/instances?service=large").body)
    before = resident_mb(host.door.process.pid)
    with ExitStack() as opened:
        stream = opened.enter_context(unread(host.door, "/v1/watch?service=large"))
        for number in range(250_000_000 // size):
            opened.enter_context(asking(host.door, first(999 - number, "large")))
        for _ in range(3):
            assert len(host.door.ask("/v1/instances?service=large").body) == size
        assert resident_mb(host.door.process.pid) < before + 130
        assert is_reset(stream)


def test_more_connections_than_files() -> None:
    """The oldest idle ones are closed, so that the door answers, and finds a restarted agent."""
    with scratch_directory() as directory, ExitStack() as opened:
        agent = opened.enter_context(start_agent(directory))
        door = opened.enter_context(HttpDoor(agent.socket, files=160))
        for _ in range(240):
            opened.enter_context(socket.create_connection(("127.0.0.1", door.port)))
        assert door.ask("/v1/services").json == []
        door.line("80 connections are open, the maximum, so the door closes idle ones")
        assert agent.stop() == 0
        opened.enter_context(start_agent(directory))
        opened.enter_context(Disco(agent.socket, timeout=DEADLINE)).register("late", port=1)
        wait_until(lambda: len(door.ask("/v1/instances?service=late").json) == 1)
        assert [line for line in door.lines if "error" in line] == []
        door.signal(signal.SIGTERM)
        assert door.code() == 0


@pytest.mark.soak
def test_many_streams() -> None:
    """They leave the door itself its watch of the agent, which it needs after a restart."""
    with scratch_directory() as directory, Host(directory) as host, ExitStack() as opened:
        streams = []
        for _ in range(STREAMS_MAX + 10):
            stream = opened.enter_context(socket.create_connection(("127.0.0.1", host.door.port)))
            stream.settimeout(DEADLINE)
            stream.sendall(request("GET /v1/watch?service=none"))
            streams.append(stream)
        answers = Counter(stream.recv(12) for stream in streams)
        assert answers == {b"HTTP/1.1 200": STREAMS_MAX, b"HTTP/1.1 503": 10}
        assert "streams are open" in told_to_reconnect(host.door)
        host.restart_agent()
        host.disco.register("late", port=1)
        wait_until(lambda: len(host.door.ask("/v1/instances?service=late").json) == 1)


@pytest.mark.parametrize("count", [20, pytest.param(1_000, marks=pytest.mark.soak)])
def test_blocking_queries(host: Host, count: int) -> None:
    """One change answers them all, and changes of other services answer none."""
    path = "/v1/health/service/awaited"
    index = host.door.ask(path).headers["X-Consul-Index"]
    answered: list[float] = []

    def wait(_: int) -> int:
        found = host.door.ask(f"{path}?index={index}&wait=60s")
        answered.append(time.monotonic())
        return len(found.json)

    with ThreadPoolExecutor(count) as pool:
        found = pool.map(wait, range(count))
        wait_until(lambda: connections(host.door.process.pid) >= count)
        for port in range(1, 31):
            host.disco.register("elsewhere", port=port)
        host.door.ask("/v1/services")
        assert answered == []
        began = time.monotonic()
        host.disco.register("awaited", port=1)
        assert list(found) == [1] * count
    assert max(answered) - began < 2 or count < 1_000


def connections(pid: int) -> int:
    """Return the number of sockets of a process."""
    return sum("socket:" in str(it.readlink()) for it in Path(f"/proc/{pid}/fd").iterdir())

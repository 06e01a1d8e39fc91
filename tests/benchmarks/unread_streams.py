"""The memory that the HTTP door takes for streams of `/v1/listen` that are not read.

The clients read a little and stop, while messages of the largest size arrive. Each shape of payload
gets a new door. The figure is the growth of its resident memory, divided by the streams.
"""

import socket
from collections.abc import Sequence
from contextlib import ExitStack, closing
from http.client import HTTPResponse
from pathlib import Path

from discoagent import Disco
from discoagent.api.protocol import WATCH_CREDIT
from tests.agent.harness import scratch_directory, start_agent
from tests.benchmarks.kit.processes import load_of, resident
from tests.benchmarks.kit.report import at_most, row, title
from tests.doors.payloads import SHAPES
from tests.doors.tls_door import TOKEN, TlsDoor
from tests.waiting import DEADLINE

MIB = 1024 * 1024
REQUEST = f"GET /v1/listen?topic=a HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {TOKEN}"


def main(*, streams: int = 10, messages: int = 200, shapes: Sequence[str] = (*SHAPES,)) -> None:
    """Measure, and print each figure."""
    title(f"unread_streams: {streams} streams of /v1/listen")
    with scratch_directory() as directory, start_agent(directory) as agent:
        for shape, has_tls in [*((it, False) for it in shapes), (shapes[0], True)]:
            each = _growth(agent.socket, directory, shape, streams, messages, has_tls=has_tls) / MIB
            words = f"a stream, {shape}{', TLS' if has_tls else ''}"
            row(words, f"{each:.1f} MiB", "-", at_most("memory", each, 4, " MiB"))


def _growth(
    path: str, directory: Path, shape: str, streams: int, messages: int, *, has_tls: bool
) -> float:
    settings = {"token_file": "token"}
    with (
        TlsDoor(path, directory, settings, module="tests.doors.http.small_buffers") as door,
        Disco(path) as disco,
        ExitStack() as stack,
    ):
        pid, address = door.process.pid, ("127.0.0.1", door.port)
        before, responses = resident(pid), []
        for _ in range(streams):
            with door.connect() if has_tls else socket.create_connection(address, DEADLINE) as it:
                it.sendall(f"{REQUEST}\r\n\r\n".encode())
                responses.append(stack.enter_context(closing(HTTPResponse(it))))
            responses[-1].begin()
            assert responses[-1].status == 200
        for _ in range(messages):
            disco.broadcast("a", "said", SHAPES[shape])
        # The first batches have one message each. Those that replace them are full.
        for response in responses:
            events = (line for line in response if line.startswith(b"data: "))
            for _ in range(min(messages, 2 * WATCH_CREDIT)):
                next(events)
        while load_of([pid], 0.2) > 5:
            pass
        return (resident(pid) - before) / streams

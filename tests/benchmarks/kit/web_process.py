"""A web server as its agent sees it: a meta for each user, and a watch of each user's topic.

`python -m tests.benchmarks.kit.web_process SOCKET USERS` answers these lines with JSON:

    rate CHANGES  so many users join or leave each second from now on
    made          the number of those changes so far
    own           "TOPIC ID NODE" of its metas
    entries       the same of the metas that its watches show
    resume        reopen all watches from their tokens; the bytes received until all are synced
"""

import json
import random
import sys
from collections import deque
from itertools import count
from typing import Any

import msgpack
import zmq

from discoagent.api.protocol import Status
from tests.agent.harness import Raw
from tests.benchmarks.kit.load import PATIENCE_MS, record
from tests.benchmarks.kit.mirror import Mirror
from tests.benchmarks.kit.steady import TOPICS, Pace

PRIVATE_SHARE = 0.45  # of the users have a topic of their own; the others are in shared rooms
PIPELINED = 100  # users that join together at the start
POLL_MS = 10


class WebProcess:
    """Speaks the local API itself, so that each release gets the same requests."""

    def __init__(self, raw: Raw, users: int) -> None:
        self._raw, self._mirror = raw, Mirror(raw)
        self._pace, self._random, self._serials = Pace(), random.Random(0), count()
        self._online: deque[list[str]] = deque()
        self._watches: dict[str, int] = {}  # request numbers by topic
        self._positions: dict[int, dict[str, Any]] = {}  # the arguments that resume each watch
        self._pending: set[int] = set()  # joins without an answer, and watches before `synced`
        for number in range(users):
            self._join()
            if number % PIPELINED == 0:
                self._read_pending()
        for topic in TOPICS:
            self._watch(topic)
        self._read_pending()

    def run(self) -> None:
        """Serve until stdin is closed."""
        poller = zmq.Poller()
        for source in (self._raw.socket, sys.stdin.fileno()):
            poller.register(source, zmq.POLLIN)
        while True:
            for number in self._pace.take():
                if number % 2 and self._online:
                    self._leave()
                else:
                    self._join()
            readable = [source for source, _ in poller.poll(POLL_MS)]
            if readable == [self._raw.socket]:
                self._read()
            elif readable:
                if not (line := sys.stdin.readline()):
                    return
                print(json.dumps(self._answer(line)), flush=True)

    def _answer(self, line: str) -> object:
        match line.split():
            case ["rate", rate]:
                self._pace.set(float(rate))
            case ["own"]:
                self._read_pending()
                return [" ".join(row) for row in self._online]
            case ["entries"]:
                return self._mirror.entries()
            case ["resume"]:
                for topic, former in self._watches.items():
                    self._watch(topic, **self._positions.pop(former))
                    self._mirror.rows[self._watches[topic]] = self._mirror.rows.pop(former, set())
                return self._read_pending()
        return self._pace.made

    def _join(self) -> None:
        user = f"user:{next(self._serials)}"
        topic = user if self._random.random() < PRIVATE_SHARE else self._random.choice(TOPICS)
        if topic == user:
            self._watch(topic)
        self._pending.add(self._raw.send("track", topic=topic, key=user, meta=record(0)["meta"]))

    def _leave(self) -> None:
        topic, meta_id, _ = self._online.popleft()
        self._raw.send("untrack", topic=topic, id=meta_id)
        if topic not in TOPICS:
            self._raw.send("cancel", watch=self._watches.pop(topic))

    def _watch(self, topic: str, **position: Any) -> None:
        self._watches[topic] = number = self._raw.send(
            "watch", services=None, topics=[topic], caught_up=True, wait_ms=PATIENCE_MS, **position
        )
        self._positions[number] = position
        self._pending.add(number)

    def _read_pending(self) -> int:
        size = 0
        while self._pending:
            size += self._read()
        return size

    def _read(self) -> int:
        """Process one answer, and return its size."""
        assert self._raw.socket.poll(PATIENCE_MS), "the agent does not answer"
        frame = self._raw.socket.recv()
        number, status, body = msgpack.unpackb(frame)
        assert status in (Status.MORE, Status.DONE), body
        if status == Status.MORE:
            self._apply(number, body)
            return len(frame)
        if self._positions.pop(number, None) is not None:
            self._mirror.rows.pop(number, None)
        elif number in self._pending:
            self._online.append(body["row"][:3])
        self._pending.discard(number)
        return len(frame)

    def _apply(self, watch: int, batch: list[Any]) -> None:
        self._mirror.apply(watch, batch)
        for kind, *_, token, _node in batch:
            if isinstance(token, str):
                self._positions[watch] = {"token": token}
            elif token:
                self._positions[watch]["seen"] = token
            if kind == "synced":
                self._pending.discard(watch)


if __name__ == "__main__":
    with Raw(sys.argv[1]) as connection:
        process = WebProcess(connection, int(sys.argv[2]))
        print("ready", flush=True)
        process.run()

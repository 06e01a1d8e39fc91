"""A client that mirrors entries from watch events alone.

`python -m tests.benchmarks.kit.mirror SOCKET topics|presence|services [DATACENTER]` has one watch
for each topic, one of all topics, or one of all services. It answers `entries` as `steady.py`
describes, `count` with their number, `events` with the number of events of each kind, and `causes`
with the number of removals for each cause.
"""

import json
import sys
from collections import Counter, defaultdict
from typing import Any

import zmq

from discoagent.api.protocol import Status
from tests.agent.harness import Raw
from tests.benchmarks.kit.load import PATIENCE_MS
from tests.benchmarks.kit.steady import TOPICS

WATCHES: dict[str, list[dict[str, Any]]] = {
    "topics": [{"services": None, "topics": [it]} for it in TOPICS],
    "presence": [{"services": None, "topics": []}],
    "services": [{}],
}


def reading(datacenter: str | None) -> dict[str, object]:
    """Return the arguments with which a watch waits for a slow first view, instead of failing."""
    return {"dc": datacenter, "resumed": True, "caught_up": True} if datacenter else {}


class Mirror:
    """The rows of each watch on one connection."""

    def __init__(self, raw: Raw) -> None:
        self._raw = raw
        self.rows: dict[int, set[tuple[str, ...]]] = defaultdict(set)
        self.events: Counter[str] = Counter()
        self._causes: Counter[str] = Counter()

    def read(self) -> None:
        """Apply the next batch."""
        watch, status, batch = self._raw.receive()
        assert status == Status.MORE, batch
        self.apply(watch, batch)

    def apply(self, watch: int, batch: list[Any]) -> None:
        """Apply a batch, and give credit for another."""
        for kind, _, row, before, *rest in batch:
            self.events[kind] += 1
            if kind == "added":
                self.rows[watch].add(tuple(row[:3]))
            elif kind == "removed":
                self.rows[watch].remove(tuple(before[:3]))
                self._causes[rest[0]] += 1
            elif kind == "reset":
                node = rest[3]
                self.rows[watch] = {it for it in self.rows[watch] if node not in (None, it[2])}
        if batch:
            self._raw.send("more", watch=watch, batches=1)

    def entries(self) -> list[str]:
        """Return the rows of all watches."""
        return [" ".join(it) for rows in self.rows.values() for it in rows]

    def answer(self, line: str) -> object:
        """Return the answer to a command."""
        if line == "entries":
            return self.entries()
        count = sum(map(len, self.rows.values()))
        return {"count": count, "causes": self._causes, "events": self.events}[line]


def main(socket: str, what: str, datacenter: str | None = None) -> None:
    """Serve until stdin is closed."""
    watches = WATCHES[what]
    with Raw(socket) as raw:
        mirror = Mirror(raw)
        for watch in watches:
            raw.send("watch", wait_ms=PATIENCE_MS, **reading(datacenter), **watch)
        while mirror.events["synced"] < len(watches):
            mirror.read()
        print("ready", flush=True)
        while True:
            if zmq.select([raw.socket, sys.stdin.fileno()], [], [])[0] == [raw.socket]:
                mirror.read()
            elif line := sys.stdin.readline().strip():
                print(json.dumps(mirror.answer(line)), flush=True)
            else:
                return


if __name__ == "__main__":
    main(*sys.argv[1:])

"""A client that mirrors entries from watch events alone.

`python -m tests.benchmarks.kit.mirror SOCKET topics|services [DATACENTER]` has one watch for each
topic, or one of all services. It answers `entries` as `steady.py` describes, and `events` with the
number of events of each kind.
"""

import json
import sys
from collections import Counter, defaultdict

import zmq

from discoagent.api.protocol import Status
from tests.agent.harness import Raw
from tests.benchmarks.kit.load import PATIENCE_MS
from tests.benchmarks.kit.steady import TOPICS


def reading(datacenter: str | None) -> dict[str, object]:
    """Return the arguments with which a watch waits for a slow first view, instead of failing."""
    return {"dc": datacenter, "resumed": True, "caught_up": True} if datacenter else {}


class Mirror:
    """The rows of each watch on one connection."""

    def __init__(self, raw: Raw) -> None:
        self._raw = raw
        self._rows: dict[int, set[tuple[str, ...]]] = defaultdict(set)
        self.events: Counter[str] = Counter()

    def read(self) -> None:
        """Apply the next batch."""
        watch, status, batch = self._raw.receive()
        assert status == Status.MORE, batch
        for kind, _, row, before, *rest in batch:
            self.events[kind] += 1
            if kind == "added":
                self._rows[watch].add(tuple(row[:3]))
            elif kind == "removed":
                self._rows[watch].remove(tuple(before[:3]))
            elif kind == "reset":
                node = rest[3]
                self._rows[watch] = {it for it in self._rows[watch] if node not in (None, it[2])}
        if batch:
            self._raw.send("more", watch=watch, batches=1)

    def entries(self) -> list[str]:
        """Return the rows of all watches."""
        return [" ".join(it) for rows in self._rows.values() for it in rows]


def main(socket: str, what: str, datacenter: str | None = None) -> None:
    """Serve until stdin is closed."""
    watches = [{"services": None, "topics": [it]} for it in TOPICS] if what == "topics" else [{}]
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
                answer = mirror.entries() if line == "entries" else mirror.events
                print(json.dumps(answer), flush=True)
            else:
                return


if __name__ == "__main__":
    main(*sys.argv[1:])

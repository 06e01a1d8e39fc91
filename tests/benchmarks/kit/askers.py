"""A swarm whose peers ask the agent, a gateway, for views of other datacenters.

`python -m tests.benchmarks.kit.askers CLUSTER PEERS` runs as a swarm does. A line on its stdin is
`VIEWS REMOTES`, from which on each peer follows 10 of so many services in so many datacenters; or
it is empty. The answer is a `Tally`. A peer polls as an agent does, but keeps only the cursors.
"""

import json
import sys
import time
from collections.abc import Iterable
from typing import NamedTuple

from discoagent.core.entry import Kind
from discoagent.core.messages import PackedAsk, PackedTell
from discoagent.datacenters import codec
from discoagent.datacenters.limits import ASK_AGAIN
from discoagent.datacenters.messages import Ask, ViewKey, Want
from discoagent.wire.codec import decode, encode
from tests.benchmarks.kit import swarm
from tests.benchmarks.kit.peer import Peer
from tests.benchmarks.kit.zmtp import Connection

VIEWS_EACH = 10


class Tally(NamedTuple):
    """The Tells and the new instances that all peers got so far, and the age of the oldest view."""

    tells: int
    instances: int
    oldest: float


def view(number: int, remotes: int) -> ViewKey:
    """Return one of the views of a cell."""
    return ViewKey(f"cell-{number % remotes}", Kind.SERVICE, f"service-{number}")


class Asker(Peer):
    """A peer with a long poll. `dates` has those of its views."""

    def __init__(self, *arguments) -> None:
        super().__init__(*arguments)
        self.tells = self.instances = 0
        self.dates: dict[ViewKey, float] = {}
        self._wants: dict[ViewKey, Want] = {}
        self._asked = 0, 0.0  # the number and the time

    def follow(self, views: list[ViewKey]) -> None:
        """Begin to ask at the next heartbeat, so that the peers do not poll in step."""
        self._wants, self.dates = {it: Want(it) for it in views}, dict.fromkeys(views, 0.0)

    def beat(self, beat: int) -> None:
        """Send a heartbeat, and repeat an Ask that has no answer."""
        super().beat(beat)
        if self._wants and time.monotonic() - self._asked[1] >= ASK_AGAIN:
            self._ask(self._wants)

    def _ask(self, views: Iterable[ViewKey], amends: int = 0) -> None:
        self._asked = next(self._numbers), time.monotonic()
        wants = tuple(self._wants[it] for it in views)
        ask = Ask(self._asked[0], wants, prompt=not amends, amends=amends)
        assert self._dealer is not None
        self._dealer.send(encode(PackedAsk(codec.encode_ask(ask)), self.replica))

    def _take_answer(self, connection: Connection, frame: bytes) -> None:
        message = decode(frame).message if self._wants else None
        if not isinstance(message, PackedTell):
            super()._take_answer(connection, frame)
            return
        tell, (number, asked) = codec.decode_tell(message.frame), self._asked
        if tell.number != number:
            return
        self.tells += 1
        for update in tell.updates:
            key = update.view
            if update.last:
                self._wants[key] = Want(key, update.cursor)
            else:
                self._wants[key] = Want(
                    key, self._wants[key].cursor, update.cursor, update.page + 1
                )
            steps = (step for change in update.changes for step in change.steps.values())
            self.instances += sum(entry is not None for entry, _ in steps)
            if update.last and update.age is not None:
                self.dates[key] = asked + tell.held - update.age
        self._ask(dict.fromkeys(it.view for it in tell.updates if it.base != it.cursor), number)


class Askers(swarm.Swarm):
    """All askers."""

    PEER = Asker

    def answer(self, line: str) -> str:
        """Execute a line of stdin."""
        if line.strip():
            views, remotes = map(int, line.split())
            for place, peer in enumerate(self.peers):
                numbers = range(place * VIEWS_EACH, (place + 1) * VIEWS_EACH)
                peer.follow([view(it % views, remotes) for it in numbers])
        tells = sum(it.tells for it in self.peers)
        instances = sum(it.instances for it in self.peers)
        dates = [date for it in self.peers for date in it.dates.values()]
        return json.dumps(Tally(tells, instances, time.monotonic() - min(dates, default=0.0)))


if __name__ == "__main__":
    swarm.main(Askers, *sys.argv[1:])

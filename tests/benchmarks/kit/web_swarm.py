"""A swarm that follows the traffic rules, and whose peers each have an instance of `web`."""

import sys

from discoagent.core.entry import Entry, Kind
from discoagent.model.instance import Body
from tests.benchmarks.kit.busy_swarm import LIFETIME, OWNER
from tests.benchmarks.kit.peer import REGISTERED
from tests.benchmarks.kit.ruled_swarm import RuledPeer, RuledSwarm
from tests.benchmarks.kit.swarm import main


class WebPeer(RuledPeer):
    def __init__(self, shared, number, address, port):
        super().__init__(shared, number, address, port)
        ref = self.replica.incarnation, self.clock + 1
        body = Body(address, 80, (), {}, "passing", LIFETIME, 0, 0, ref)
        self._chain.put(Entry(Kind.SERVICE, "web", "web", OWNER, body.pack()), REGISTERED)
        self.clock, self._chain_hash = self._chain.clock, self._chain.hash


class WebSwarm(RuledSwarm):
    PEER = WebPeer


if __name__ == "__main__":
    main(WebSwarm, *sys.argv[1:])

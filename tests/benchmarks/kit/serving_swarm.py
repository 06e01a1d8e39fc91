"""A swarm whose peers have instances: `python -m tests.benchmarks.kit.serving_swarm CLUSTER PEERS`.

Each peer has one instance on each of `PORTS`, and each service has as many instances.
"""

import sys

from discoagent.core.chain import Chain
from discoagent.core.entry import Entry, Kind
from discoagent.model.instance import Body
from tests.benchmarks.kit.busy_swarm import LIFETIME, OWNER, USUAL
from tests.benchmarks.kit.peer import REGISTERED, Peer
from tests.benchmarks.kit.swarm import Swarm, main

PORTS = range(8000, 8010)


class ServingPeer(Peer):
    def __init__(self, shared, number, address, port):
        super().__init__(shared, number, address, port)
        chain = Chain(self.replica)
        chain.put(self._entry, REGISTERED)
        for it in PORTS:
            stamp = 0, 0, (self.replica.incarnation, chain.clock + 1)
            body = Body(address, it, USUAL["tags"], USUAL["meta"], "passing", LIFETIME, *stamp)
            service = f"service-{it}-{number // len(PORTS)}"
            chain.put(Entry(Kind.SERVICE, service, str(it), OWNER, body.pack()), REGISTERED)
        self.clock, self._chain_hash, self._delta = chain.clock, chain.hash, chain.delta_since(0)

    @property
    def delta(self):
        return self._delta


class ServingSwarm(Swarm):
    PEER = ServingPeer


if __name__ == "__main__":
    main(ServingSwarm, *sys.argv[1:])

"""A swarm whose peers acknowledge each change of the traffic rules, and tell their clocks."""

import sys
from dataclasses import replace

from discoagent.core.chain import Chain
from discoagent.core.membership import member_entry
from discoagent.core.messages import DeltaMessage, Seen, SeenReply
from discoagent.core.traffic import NO_RULES, RuleMap, TrafficRules
from discoagent.wire.codec import decode, encode
from tests.benchmarks.kit.peer import REGISTERED, Peer
from tests.benchmarks.kit.swarm import Swarm, main


class RuledPeer(Peer):
    def __init__(self, shared, number, address, port):
        super().__init__(shared, number, address, port)
        self._chain = Chain(self.replica)
        self._show(NO_RULES)

    @property
    def delta(self):
        return self._chain.delta_since(0)

    def _show(self, feature):
        self._chain.put(member_entry(replace(self._entry.body, features=(feature,))), REGISTERED)
        self.clock, self._chain_hash = self._chain.clock, self._chain.hash

    def acknowledge(self, feature):
        self._show(feature)
        message = DeltaMessage((self._chain.delta_since(self.clock - 1),))
        self._dealer.send(encode(message, self.replica))


class RuledSwarm(Swarm):
    PEER = RuledPeer

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self._rules = RuleMap()  # all peers get the same changes

    def _question(self, peer, connection, frame):
        message = decode(frame).message
        if isinstance(message, TrafficRules):
            self._rules.merge(message, 0.0)
            peer.acknowledge(self._rules.feature)
        elif isinstance(message, Seen) and peer.replica in dict(message.goals):
            answer = SeenReply(message.number, ((peer.replica, peer.clock),))
            connection.send(encode(answer, peer.replica))
        else:
            super()._question(peer, connection, frame)


if __name__ == "__main__":
    main(RuledSwarm, *sys.argv[1:])

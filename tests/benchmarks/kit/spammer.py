"""A hostile node of a keyed cluster that sends 10,000 changes a second to one agent.

python -m tests.benchmarks.kit.spammer ADDRESS NODE
"""

import sys
import time
from types import SimpleNamespace
from typing import Any

from discoagent.core.chain import Chain
from discoagent.core.entry import Cause, MemberRecord, ReplicaId
from discoagent.core.membership import member_entry
from discoagent.core.messages import DeltaMessage
from discoagent.core.removal import forget_request
from tests.agent.insider import WIRE, Insider
from tests.agent.keyed import KEY
from tests.benchmarks.kit.load import pause

A_BATCH, RATE = 100, 10_000
CAUSE = Cause("updated", b"", 0)


def main(bind: str, node: str) -> None:
    """Change one entry again and again, each time in a message of its own."""
    agent: Any = SimpleNamespace(bind=bind, node=node)
    with Insider(agent, KEY, "spammer") as x:
        x.join()
        chain = Chain(x.id)
        chain.put(member_entry(MemberRecord(x.endpoint, "0", WIRE, settled=True)), CAUSE)
        print("sending", flush=True)
        due, number, pushed = time.monotonic(), 0, 0
        while True:
            for _ in range(A_BATCH):
                number += 1
                chain.put(forget_request(ReplicaId("nobody", number)), CAUSE)
                x.send(DeltaMessage(chain.deltas_after(pushed)[0]))
                pushed = chain.clock
            x.answer()
            due += A_BATCH / RATE
            pause(max(0.0, due - time.monotonic()))


if __name__ == "__main__":
    main(*sys.argv[1:])

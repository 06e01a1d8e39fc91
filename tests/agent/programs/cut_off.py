"""An agent that has no network while the file `cut` exists beside its socket.

It sends nothing to its peers, and their hosts seem dead. If all agents are of this kind, that is a
partition, which needs no root and no short `restart_grace`.
"""

import sys
from pathlib import Path

from discoagent.agent import context
from discoagent.agent.command import main
from discoagent.core.effects import DialOutcome
from discoagent.mesh.transport import Transport

FLAG = "cut"


def is_cut():
    return Path(sys.argv[sys.argv.index("--socket") + 1]).with_name(FLAG).exists()


class CutTransport(Transport):
    def send(self, endpoints, message):
        if not is_cut():
            super().send(endpoints, message)

    def answer(self, to, message):
        if not is_cut():
            super().answer(to, message)

    def broadcast(self, heartbeat):
        if not is_cut():
            super().broadcast(heartbeat)

    async def dial(self, endpoint, *seconds):
        return DialOutcome.SILENT if is_cut() else await super().dial(endpoint, *seconds)

    def accepted(self, endpoint):
        return not is_cut() and super().accepted(endpoint)


if __name__ == "__main__":
    assert context.Transport is Transport
    vars(context)["Transport"] = CutTransport
    main()

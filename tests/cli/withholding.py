"""An agent like `tests.agent.programs.lossy`, whose peers stay behind for as long as it loses.

Otherwise they fetch the lost changes, soon after they miss a heartbeat.
"""

import signal

from discoagent.agent import context
from discoagent.agent.command import main
from discoagent.core.messages import SyncChunk
from tests.agent.programs import lossy


class WithholdingTransport(lossy.LossyTransport):
    """Also loses the answers to requests for a sync."""

    def answer(self, to, message):
        if not (self.losing and isinstance(message, SyncChunk)):
            super().answer(to, message)


if __name__ == "__main__":
    for number in (signal.SIGUSR1, signal.SIGUSR2):
        signal.signal(number, lossy._lose)
    context.Transport = WithholdingTransport
    main()

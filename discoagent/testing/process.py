"""The process of an `Agent`: `python -m discoagent.testing.process PID [FLAG...]`.

It is an agent that ends with the process PID, even if that is killed. PR_SET_PDEATHSIG would end it
with the thread that started it.
"""

import os
import select
import sys
import threading

from discoagent.agent.command import main
from discoagent.syscalls import pidfd_open


def _end_with(parent: int) -> None:
    try:
        poller = select.poll()
        poller.register(pidfd_open(parent), select.POLLIN)
        poller.poll()
    except ProcessLookupError:
        pass
    os._exit(0)


if __name__ == "__main__":
    threading.Thread(target=_end_with, args=(int(sys.argv[1]),), daemon=True).start()
    main(sys.argv[2:], prog_name="discoagent")

"""An agent on a host with so many sockets that reading the kernel's table of them never ends."""

import sys
import threading

from discoagent.agent.command import main
from discoagent.agent.operator import inbound

if __name__ == "__main__":

    def rows():
        print("reading the table", file=sys.stderr, flush=True)
        threading.Event().wait()

    inbound._rows = rows
    main()

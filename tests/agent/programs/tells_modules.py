"""An agent that prints the names of its modules when it gets SIGUSR1."""

import signal
import sys

from discoagent.agent.command import main

if __name__ == "__main__":
    signal.signal(signal.SIGUSR1, lambda *_: print("modules:", *sys.modules, flush=True))
    main()

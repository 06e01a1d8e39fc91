"""An agent that never paces its commits, keeps few events in memory, and waits briefly at a stop.

While the file `no-thread` exists beside its socket, the thread for fsync cannot start.
"""

import sys
import threading
from pathlib import Path

from discoagent.agent import supervisor
from discoagent.agent.command import main
from discoagent.agent.events import event_log
from discoagent.agent.stored import persistence
from tests.shortages import NO_THREAD

EVENTS_KEPT = 5

if __name__ == "__main__":
    directory = Path(sys.argv[sys.argv.index("--socket") + 1]).parent
    start = threading.Thread.start

    def start_if_allowed(thread):
        if thread.name == "fsync" and (directory / "no-thread").exists():
            raise RuntimeError(NO_THREAD)
        start(thread)

    threading.Thread.start = start_if_allowed
    persistence.COMMIT_INTERVAL, persistence.WRITE_AFTER = 0.0, 0.01
    event_log.EVENTS_KEPT, supervisor.CLOSE_SECONDS = EVENTS_KEPT, 0.5
    main()
